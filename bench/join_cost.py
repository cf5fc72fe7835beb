"""What a join and a failure cost each simulated host of a partial mesh, without encryption or containers.

``python -m bench.join_cost SIZE...`` prints the results without saving them.
"""

import gc
import sys
import time
from collections.abc import Callable

from tulle.mesh.topology.rings import ring_neighbours
from tulle.sim.settings import Settings, host_of, name_of
from tulle.sim.world import World

SIZES = 100, 1000
SECONDS = 45
"""Virtual seconds after each event. They include closing the links that it has made unnecessary."""

Cost = dict[str, float]


def run() -> dict[str, dict[str, Cost]]:
    return {str(size): measure(size) for size in SIZES}


def measure(size: int) -> dict[str, Cost]:
    """Each event's cost includes the cost of being idle for as long."""
    gc.disable()  # it would visit the objects of all hosts, where a daemon has only its own
    world = _converged_cluster(size)
    return {
        "idle": _cost(world, lambda: None),
        "join": _cost(world, lambda: world.start(size + 1)),
        "failure": _cost(world, lambda: world.crash(size // 2, power=True)),
    }


def _converged_cluster(size: int) -> World:
    """The start would be most of the simulation's time, so hosts dial only their final ring neighbours."""
    observers = tuple(range(1, size + 2))
    world = World(Settings(hosts=size + 1, targets=1, seeds=(1,), observers=observers), "join cost")
    world.invariants.check_daemon = lambda _: None  # its time is not the daemon's
    for host, neighbours in ring_neighbours(map(name_of, range(1, size + 1))).items():
        targets = [world.settings.target(host_of(other)) for other in sorted(neighbours) if other < host]
        world.machines[host_of(host)].targets = targets
        world.start(host_of(host))
    for discovery in (False, True):
        for machine in world.running():
            daemon = machine.daemon
            object.__setattr__(daemon.node.mesh.config, "discovery", discovery)
            daemon.node.connect([], False, daemon.now)
            daemon.pump()
        world.clock.run_until(world.clock.mono + 15)
    return world


def _cost(world: World, event: Callable[[], None]) -> Cost:
    network = world.network
    writes, sent, cpu = network.writes, network.total_bytes, time.process_time()
    event()
    world.clock.run_until(world.clock.mono + SECONDS)
    running = world.running()
    assert all(len(machine.daemon.node.mesh.peers()) == len(running) for machine in running)
    assert all(machine.daemon.node.mesh.is_partial for machine in running)
    return {
        "messages": round((network.writes - writes) / len(running)),
        "bytes": round((network.total_bytes - sent) / len(running)),
        "cpu_ms": round(1000 * (time.process_time() - cpu) / len(running), 1),
    }


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        print(argument, measure(int(argument)), flush=True)
