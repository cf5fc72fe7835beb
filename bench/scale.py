"""Hundreds of daemons, simulated: how long until all know the same, what gossip costs, what one peer needs.

``python -m bench.scale [COUNT...]`` prints what it measures as JSON; no root is needed. The daemons are the
product's own objects on a virtual clock, each told of four others (see ``tulle simulate``), so times to one
state and bytes do not depend on this machine; only processor time does. Each size runs in a process of its
own; see ``scale_one`` for the memory of one peer.
"""

import json
import subprocess
import sys
import tempfile
import time
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from bench.resident import resident_bytes
from bench.scale_one import Recording, settings
from tulle.sim.checks import await_one_state
from tulle.sim.clock import Clock
from tulle.sim.network import Network
from tulle.sim.world import World

SIZES = (25, 100, 200)
"""The simulation's CPU time grows faster than the square of the size: 1,000 hosts take an hour."""
WATCHED = 20
"""The peer whose life is told again to it alone."""
LINKS = 4
IDLE = 60.0
DOWN_SECONDS = 15.0
CHURN_SHARE = 0.01
"""Of all daemons, per minute."""
RESTARTS = 3
"""So many are measured at most: with a thousand daemons each takes the bench minutes."""
TIMEOUT = 120.0
BARE_HOSTS, BARE_EVENTS = 1000, 300_000


def run() -> dict[str, Any]:
    """All sizes, and the simulator itself."""
    return {
        "sizes": [_in_process("bench.scale", str(count)) for count in SIZES],
        "bare_hosts": BARE_HOSTS,
        "bare_events_per_s": _in_process("bench.scale", "bare")["events_per_s"],
    }


def _in_process(module: str, *arguments: str) -> dict[str, Any]:
    command = [sys.executable, "-m", module, *arguments]
    done = subprocess.run(
        command, stdout=subprocess.PIPE, text=True, check=True, cwd=Path(__file__).parents[1]
    )
    result: dict[str, Any] = json.loads(done.stdout)
    return result


def measure(count: int) -> dict[str, Any]:
    """One cluster: cold start, idle, churn, and one restart."""
    before = resident_bytes()
    world = World(settings(count, LINKS), "scale")
    began, events = time.process_time(), world.clock.events
    cold = _Span(world)
    for machine in world.machines.values():
        world.start(machine.number)
    watched = Recording(world, WATCHED)
    world.machines[1].launch("first", "first")
    cold_s = _settle(world)
    result: dict[str, Any] = {"peers": count, "links_per_peer": LINKS, "cold_s": cold_s}
    result["cold_bytes"], result["cold_messages"], result["cold_cpu_s"] = cold.per_peer()
    idle = _Span(world)
    world.clock.run_until(world.clock.mono + IDLE)
    result["one"] = _alone(watched, cold_s)
    result["idle_bytes"], result["idle_messages"], result["idle_cpu_s"] = idle.per_peer()
    result["churn_bytes"], result["churn_messages"] = _under_churn(
        world, result["idle_bytes"], result["idle_messages"]
    )
    result["restart_s"] = _restart(world)
    result["memory_bytes"] = (resident_bytes() - before) / count
    cpu = time.process_time() - began
    return {**result, "cpu_s": cpu, "events_per_s": (world.clock.events - events) / cpu}


class _Span:
    """What is sent, and how much processor time passes, from now on."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._bytes, self._pieces = world.network.total_bytes, world.network.pieces
        self._cpu = time.process_time()

    def per_peer(self) -> tuple[float, float, float]:
        """Bytes, messages (as written to a stream) and seconds."""
        network, count = self._world.network, len(self._world.machines)
        sent, pieces = network.total_bytes - self._bytes, network.pieces - self._pieces
        return sent / count, pieces / count, (time.process_time() - self._cpu) / count


def _under_churn(world: World, *idle: float) -> list[float]:
    """Bytes and messages of one peer in a minute in which some daemons are killed and come back.

    ``idle`` has those of a quiet minute.
    """
    rate = max(1, round(len(world.machines) * CHURN_SHARE))
    restarts = min(rate, RESTARTS)
    minutes = restarts / rate + DOWN_SECONDS / 60
    churn = _Span(world)
    _churn(world, restarts, 60 / rate)
    measured = churn.per_peer()
    _settle(world)
    return [
        quiet + (busy - quiet * minutes) / restarts * rate
        for quiet, busy in zip(idle, measured, strict=False)
    ]


def _restart(world: World) -> float:
    """One daemon is killed and starts again at once; how long until all have one state."""
    number = len(world.machines) // 2
    world.crash(number, power=False)
    world.start(number)
    return _settle(world)


def _alone(watched: Recording, cold_s: float) -> dict[str, float]:
    """What the watched peer needs by itself."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "told")
        watched.save(path)
        return _in_process("bench.scale_one", str(path), str(cold_s), str(cold_s + IDLE))


def _settle(world: World) -> float:
    """Let time pass until all have one state; how long it took in virtual seconds."""
    begin = world.clock.mono
    if missing := await_one_state(world, TIMEOUT, answered=True):
        raise TimeoutError(missing)
    return world.clock.mono - begin


def _churn(world: World, restarts: int, pause: float) -> None:
    """So many daemons are killed, one after the other, and each starts again a little later."""
    count, begin = len(world.machines), world.clock.mono
    for number in range(restarts):
        at, host = begin + number * pause, 1 + (number * 7919) % count
        world.clock.call_at(at, world.crash, host, False)
        world.clock.call_at(at + DOWN_SECONDS, world.start, host)
    world.clock.run_until(begin + restarts * pause + DOWN_SECONDS)


def measure_bare() -> dict[str, Any]:
    """The simulator alone: streams between hosts that have nothing to do with what arrives."""
    clock, began = _echoes(), time.process_time()
    while clock.events < BARE_EVENTS:
        clock.run_until(clock.mono + 1)
    return {"events_per_s": clock.events / (time.process_time() - began)}


class _Echo:
    """A host that sends back what it gets."""

    def __init__(self, network: Network, number: int) -> None:
        self.ip, self.port, self._network = str(IPv4Address("10.0.0.0") + number), 6783, network
        self.addresses: tuple[str, ...] = (self.ip,)

    def accept(self, connection: int, remote: object) -> bool:
        return True

    def dialled(self, connection: int, target: object, local: object) -> None:
        self._network.send(connection, b"x" * 100)

    def dial_failed(self, target: object, reason: str, failure: object) -> None:
        raise AssertionError(reason)

    def received(self, connection: int, data: bytes) -> None:
        self._network.send(connection, data)

    def writable(self, connection: int) -> None:
        """There is always room."""

    def closed(self, connection: int, reason: str) -> None:
        raise AssertionError(reason)


def _echoes() -> Clock:
    network = Network()
    hosts = [_Echo(network, number) for number in range(1, BARE_HOSTS + 1)]
    for host in hosts:
        network.add(host)
    for number, host in enumerate(hosts[1:]):
        network.dial(host, (hosts[number // 2].ip, host.port))
    return network.clock


def main() -> None:
    """Measure one thing, or everything."""
    for what in sys.argv[1:]:
        print(json.dumps(measure_bare() if what == "bare" else measure(int(what))))
    if not sys.argv[1:]:
        print(json.dumps(run(), indent=1))


if __name__ == "__main__":
    main()
