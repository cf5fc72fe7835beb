"""Clusters with both transports, of which either may be blocked between any two hosts at any time."""

from collections.abc import Callable
from functools import partial
from itertools import combinations, permutations
from random import Random

import pytest

from tulle.datapath.traffic_report import TrafficReport
from tulle.node.node import Node
from tulle.sim.forwarding_walk import route_problem
from tulle.sim.settings import Settings
from tulle.sim.world import World

MOVES_WITHIN = 3.0
RETURNS_WITHIN = 10.0
VXLAN, SLEEVE = "fastdp", "sleeve"


class Cluster:
    """All hosts dial each other at the same moment. ``blocked`` has triples: source, target and transport."""

    def __init__(self, hosts: int, password: bytes | None = None, seed: int = 1) -> None:
        settings = Settings(hosts, password=password, frames=True, sleeve=True)
        self.world = world = World(settings, str(seed), logged=True)
        self.blocked: set[tuple[int, int, str]] = set()
        self._numbers = {machine.addresses[0]: number for number, machine in world.machines.items()}
        world.network.paths.tunnels_pass = partial(self._passes, VXLAN)
        world.network.paths.datagrams_pass = partial(self._passes, SLEEVE)
        for number in world.machines:
            world.start(number)
        self.nodes = [machine.daemon.node for machine in world.running()]

    def _passes(self, transport: str, source: str, target: str) -> bool:
        return (self._numbers[source], self._numbers[target], transport) not in self.blocked

    def block(self, transport: str, *hosts: int) -> None:
        self.blocked |= {(*pair, transport) for pair in permutations(hosts, 2)}

    def run(self, seconds: float) -> None:
        self.world.clock.run_until(self.world.clock.mono + seconds)

    def run_until(self, is_done: Callable[[], bool], limit: float) -> None:
        deadline = self.world.clock.mono + limit
        while not is_done():
            assert self.world.clock.mono < deadline, "it took too long"
            self.run(0.05)

    def use_all_paths(self) -> None:
        """Idle paths are probed only rarely."""
        for machine in self.world.running():
            report = TrafficReport(partners=frozenset(machine.kernel.tables.routes))
            machine.call(partial(machine.daemon.node.traffic_seen, report, machine.daemon.now))

    def all_talk(self) -> bool:
        return not route_problem(self.world.running())

    def all_use(self, transport: str) -> bool:
        return all(transports(node) == [transport] * (len(self.nodes) - 1) for node in self.nodes)

    def topology_versions(self) -> list[int]:
        return [node.mesh.peers()[node.mesh.self_name].version for node in self.nodes]


def transports(node: Node) -> list[str | None]:
    return [node.transports.chosen(link.link) for link in node.mesh.links()]


def grown(hosts: int, seed: int = 1) -> Cluster:
    cluster = Cluster(hosts, seed=seed)
    cluster.run_until(lambda: cluster.all_use(VXLAN), 5)
    cluster.run(5)
    assert cluster.all_talk()
    return cluster


@pytest.mark.slow
def test_simultaneous_connections_all_use_the_sleeve() -> None:
    """Weave Net loses the surviving connection's state to the duplicate that is closed, for a minute."""
    cluster = Cluster(10, b"secret")
    cluster.run_until(lambda: cluster.all_use(SLEEVE), 3)
    cluster.run(70)
    assert not [line for line in cluster.world.log.lines if "no frames get through" in line.text]
    assert cluster.all_talk()


def test_a_port_blocked_everywhere_and_opened_again() -> None:
    cluster = grown(5)
    before = cluster.topology_versions()
    cluster.block(VXLAN, *cluster.world.machines)
    cluster.run_until(cluster.all_talk, MOVES_WITHIN)
    assert cluster.all_use(SLEEVE)
    cluster.blocked.clear()
    cluster.run_until(lambda: cluster.all_use(VXLAN), RETURNS_WITHIN)
    assert cluster.topology_versions() == before


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_combination_of_blocked_ports(seed: int) -> None:
    """Some pairs use the kernel, some the sleeve, and some a relay: h1 always has the sleeve."""
    cluster, rng = grown(6, seed), Random(seed)
    for _ in range(3):
        cluster.blocked.clear()
        for pair in combinations(cluster.world.machines, 2):
            blocked = rng.choice(((), (), (VXLAN,), (SLEEVE,), (VXLAN, SLEEVE)))
            if 1 not in pair or SLEEVE not in blocked:
                for transport in blocked:
                    cluster.block(transport, *pair)
        cluster.use_all_paths()
        cluster.run_until(cluster.all_talk, 8)
        cluster.run(3)
        assert cluster.all_talk()
    cluster.blocked.clear()
    cluster.run_until(lambda: cluster.all_use(VXLAN), 70)
    cluster.run(5)
    assert cluster.all_talk()


def test_one_direction_blocked_counts_as_blocked() -> None:
    cluster = grown(3)
    cluster.blocked.add((1, 2, VXLAN))
    assert not cluster.all_talk()
    cluster.run_until(cluster.all_talk, MOVES_WITHIN)
    cluster.blocked.add((2, 1, SLEEVE))
    cluster.run_until(cluster.all_talk, MOVES_WITHIN + 1)
    assert VXLAN in transports(cluster.nodes[0])


def test_a_port_that_is_blocked_repeatedly_is_not_used() -> None:
    cluster = grown(2)
    for _ in range(10):
        cluster.block(VXLAN, 1, 2)
        cluster.run(3)
        cluster.blocked.clear()
        cluster.run(6)
    assert 1 < cluster.nodes[0].transport_changes[VXLAN] <= 5
    assert cluster.all_talk()
