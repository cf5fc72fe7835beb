"""Samples how a simulated cluster performs, once per virtual second, for the simulation's report."""

from collections.abc import Callable
from dataclasses import dataclass, field

from tulle.sim.world import World

SAMPLED_HOSTS = 25
"""Number of hosts whose routes are counted in each sample."""


@dataclass(slots=True)
class Figures:
    """The time series of a run, with one value for each sample. ``TITLES`` describes them.

    ``seconds`` has the virtual time of each sample. ``reach`` is the fraction of the other running hosts to
    which a host has a route, on average.
    """

    seconds: list[float] = field(default_factory=list)
    daemons: list[float] = field(default_factory=list)
    reach: list[float] = field(default_factory=list)
    bytes_per_peer: list[float] = field(default_factory=list)
    containers: list[float] = field(default_factory=list)
    waiting: list[float] = field(default_factory=list)


TITLES = {
    "daemons": "running daemons",
    "reach": "share of other hosts that a host can reach",
    "bytes_per_peer": "bytes sent per second and host",
    "containers": "containers with an address",
    "waiting": "waiting requests",
}


class Observer:
    """Fills ``figures`` while a simulation runs; ``heard`` is called with the virtual time of each sample."""

    def __init__(self, heard: Callable[[float], None] = lambda mono: None, interval: float = 1.0) -> None:
        self.figures = Figures()
        self._heard, self._interval = heard, interval
        self._total_bytes_before = 0

    def watch(self, world: World) -> None:
        world.clock.call_after(self._interval, self._sample, world)

    def _sample(self, world: World) -> None:
        figures, running = self.figures, world.running()
        total_bytes = world.network.total_bytes
        sent, self._total_bytes_before = total_bytes - self._total_bytes_before, total_bytes
        figures.seconds.append(world.clock.mono)
        figures.daemons.append(len(running))
        figures.bytes_per_peer.append(sent / self._interval / max(1, len(running)))
        figures.containers.append(sum(len(machine.containers) for machine in world.machines.values()))
        figures.waiting.append(sum(len(machine.waiting) for machine in running))
        figures.reach.append(_reach(world))
        self._heard(world.clock.mono)
        world.clock.call_after(self._interval, self._sample, world)


def _reach(world: World) -> float:
    running = world.running()
    if len(running) < 2:
        return 1.0
    sample = running[:: max(1, len(running) // SAMPLED_HOSTS)]
    names = {machine.name for machine in running}
    route_counts = [
        len(names & machine.daemon.node.mesh.routes.unicast.keys()) for machine in sample if machine.daemon
    ]
    return sum(route_counts) / (len(sample) * (len(running) - 1))
