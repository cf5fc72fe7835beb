"""Who reclaims the addresses of a deleted node. The clock is virtual."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from virtual_clock import VirtualLoop

from features.kubernetes.fake_api import FakeApi
from testlib.problem_codes import provoked, provoked_alone
from testlib.stand_ins import async_returning
from tulle.features.kubernetes import nodes as module
from tulle.features.kubernetes import registry
from tulle.features.kubernetes.client import NODES
from tulle.features.kubernetes.nodes import CLAIM_REPORT_DELAY, GRACE, Nodes
from tulle.ipam.ring import TAKEOVER_STEP, Entry, Ring
from tulle.mesh.peername import PeerName, parse_name
from tulle.problems import Code
from tulle.resources.kubernetes import Metadata, Node, NodeCondition, NodeStatus

PEERS = {"n1": PeerName(1), "n2": PeerName(2), "n3": PeerName(3)}
RING = Ring(0, 300, tuple(Entry(100 * (peer - 1), peer, 1, 100) for peer in PEERS.values()))
MARGIN = 10.0


class Cluster:
    """The Node n3 is deleted. Daemons do not gossip, and reach only the peers that a test gives them."""

    def __init__(self, runner: asyncio.Runner) -> None:
        self._runner, self._tasks = runner, set[asyncio.Task[None]]()
        self.api: Any = FakeApi()
        self.reachable: dict[str, set[PeerName]] = {name: set() for name in PEERS}
        self.takeovers: list[tuple[str, PeerName]] = []
        for name in ("n1", "n2"):
            self.api.put(NODES, Node(metadata=Metadata(name=name, uid=name)))

    def announce(self, claimant: str = "") -> None:
        data = {registry.peer_entry(peer): name for name, peer in PEERS.items()}
        claims = {registry.claim_entry(PEERS["n3"]): claimant} if claimant else {}
        self.api.put_config_map(
            registry.NAME, {**data, **claims, registry.RING_ENTRY: registry.ring_text(RING)}
        )

    def start(self, name: str) -> Nodes:
        core = Mock(records=[])
        core.options.nickname, core.runner.saved, core.runner.node.members = name, async_returning(None), None
        hosts, allocator = core.runner.node.hosts, core.addresses.allocator
        hosts.me, allocator.ring = PEERS[name], RING
        hosts.others = lambda: sorted(self.reachable[name])
        hosts.connected = lambda: {hosts.me, *hosts.others()}

        async def takeover(text: str, force: bool) -> Mock:
            peer = parse_name(text)
            self.takeovers.append((name, peer))
            entries = tuple(
                replace(entry.raised(TAKEOVER_STEP), peer=PEERS[name]) if entry.peer == peer else entry
                for entry in allocator.ring.entries
            )
            allocator.ring = replace(allocator.ring, entries=entries)
            return SimpleNamespace(addresses=100)

        core.addresses.takeover, core.addresses.held_by = takeover, lambda _: []
        nodes = Nodes(core, self.api)
        for part in (*nodes.watches, *nodes.checks):
            self._tasks.add(self._runner.get_loop().create_task(part.run()))
        return nodes

    def advance(self, seconds: float) -> None:
        self._runner.run(asyncio.sleep(seconds))

    def assert_no_problems(self, nodes: Nodes, seconds: float) -> None:
        for _ in range(int(seconds)):
            assert nodes.problems() == []
            self.advance(1)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        instant, loop = type(module.now()), runner.get_loop()
        monkeypatch.setattr(module, "now", lambda: instant(loop.time(), 0.0))
        yield Cluster(runner)


def test_a_foreign_ring_and_an_unavailable_network_are_reported(cluster: Cluster) -> None:
    foreign = Ring(0, 100, RING.entries[:1])
    cluster.api.put_config_map(registry.NAME, {registry.RING_ENTRY: registry.ring_text(foreign)})
    status = NodeStatus(conditions=(NodeCondition("NetworkUnavailable", "True"),))
    cluster.api.put(NODES, Node(metadata=Metadata(name="n1", uid="n1"), status=status))
    nodes = cluster.start("n1")
    cluster.advance(MARGIN)
    assert "/var/lib/tulle" in provoked(Code.KUBE_RING_MISMATCH, nodes.problems())
    assert "kubectl patch node n1" in provoked(Code.KUBE_NETWORK_UNAVAILABLE, nodes.problems())


def test_only_one_side_of_a_partition_reclaims_a_range(cluster: Cluster) -> None:
    cluster.announce()
    cluster.start("n1")
    cluster.start("n2")
    cluster.advance(GRACE - 1)
    assert cluster.takeovers == []
    cluster.advance(3 * GRACE)
    assert [peer for _, peer in cluster.takeovers] == [PEERS["n3"]]


def test_the_claim_of_an_unreachable_node_is_reported_until_its_node_is_deleted(cluster: Cluster) -> None:
    cluster.announce(claimant="n2")
    nodes = cluster.start("n1")
    cluster.assert_no_problems(nodes, CLAIM_REPORT_DELAY)
    cluster.advance(MARGIN)
    problem = provoked_alone(Code.KUBE_RECLAIM_STALLED, nodes.problems())
    assert "the addresses of the former node n3 are not reclaimed" in problem
    assert "`kubectl delete node n2`" in problem
    assert cluster.takeovers == []
    cluster.api.delete(NODES, "n2")
    cluster.advance(0.01)
    cluster.assert_no_problems(nodes, MARGIN)
    assert cluster.takeovers == [("n1", PEERS["n3"])]


def test_a_claimant_that_returns_is_no_problem_and_gets_its_time_again(cluster: Cluster) -> None:
    cluster.announce(claimant="n2")
    nodes = cluster.start("n1")
    cluster.advance(CLAIM_REPORT_DELAY + MARGIN)
    assert nodes.problems()
    cluster.reachable["n1"].add(PEERS["n2"])
    cluster.assert_no_problems(nodes, CLAIM_REPORT_DELAY + MARGIN)
    cluster.reachable["n1"].clear()
    cluster.assert_no_problems(nodes, CLAIM_REPORT_DELAY)


def test_a_claim_that_outlasts_its_takeover_is_no_problem(cluster: Cluster) -> None:
    cluster.announce(claimant="n1")
    nodes = cluster.start("n1")
    cluster.assert_no_problems(nodes, GRACE + MARGIN)
    assert cluster.takeovers == [("n1", PEERS["n3"])]
    cluster.announce(claimant="n2")
    cluster.assert_no_problems(nodes, CLAIM_REPORT_DELAY + MARGIN)
