"""What a join and a failure cost each simulated host: ``python -m bench.join_cost SIZE...``

Hosts start with the addresses of their ring neighbours, because the start is most of the simulation's time.
"""

import sys
import time
from collections.abc import Callable

from tulle.mesh.topology.rings import ring_neighbours
from tulle.sim.settings import Settings, host_of, name_of
from tulle.sim.world import World

SECONDS = 45
"""Virtual seconds after each event. They include closing the links that it has made unnecessary."""


def measure(size: int) -> dict[str, dict[str, float]]:
    settings = Settings(hosts=size + 1, targets=1, seeds=(1,), observers=tuple(range(1, size + 2)))
    world = World(settings, "join cost")
    for host, neighbours in ring_neighbours(map(name_of, range(1, size + 1))).items():
        targets = [settings.target(host_of(other)) for other in sorted(neighbours) if other < host]
        world.machines[host_of(host)].targets = targets
        world.start(host_of(host))
    world.clock.run_until(SECONDS)
    return {
        "join": _cost(world, lambda: world.start(size + 1)),
        "failure": _cost(world, lambda: world.crash(size // 2, power=True)),
    }


def _cost(world: World, event: Callable[[], None]) -> dict[str, float]:
    """Per host, including its idle gossip."""
    network = world.network
    writes, sent, cpu = network.writes, network.total_bytes, time.process_time()
    event()
    world.clock.run_until(world.clock.mono + SECONDS)
    running = world.running()
    assert all(len(machine.daemon.node.mesh.peers()) == len(running) for machine in running)
    return {
        "messages": round((network.writes - writes) / len(running)),
        "bytes": round((network.total_bytes - sent) / len(running)),
        "cpu_ms": round(1000 * (time.process_time() - cpu) / len(running)),
    }


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        print(argument, measure(int(argument)), flush=True)
