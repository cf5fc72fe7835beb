"""Gossip that stalls is reported, whatever the cause, and gossip that works is not."""

from functools import partial
from unittest.mock import MagicMock

import pytest

from sim.mesh.cluster import Cluster
from sim.mesh.set_channel import SetChannel
from testlib.problem_codes import provoked_alone
from tulle.config.options import LaunchOptions
from tulle.daemon.status.reporter import Reporter
from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Keys, Merged
from tulle.mesh.mesh import Mesh
from tulle.mesh.peername import PeerName
from tulle.problems import Code, Problem


class ComparedWords(SetChannel):
    is_deaf = False

    def digest(self, fine: bool, now: Instant) -> bytes:
        return repr(sorted(self.words)).encode()

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys:
        return NO_KEYS if theirs == self.digest(fine, now) else frozenset(self.words)

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        if self.is_deaf:
            return Merged(NO_KEYS, NO_KEYS)
        return super().merge(dialect, payload, sender, broadcast, now)


def start(hosts: int, latency: float = 0.001) -> tuple[Cluster, list[ComparedWords]]:
    cluster, channels = Cluster(latency=latency), [ComparedWords() for _ in range(hosts)]
    for number, channel in enumerate(channels, 1):
        cluster.start(number, *[1][: number - 1], channels=[channel])
    return cluster, channels


def stalls(cluster: Cluster) -> dict[int, set[PeerName]]:
    hosts = cluster.hosts.items()
    return {number: peers for number, host in hosts if (peers := host.mesh.stalled_neighbours())}


def reported(mesh: Mesh) -> list[Problem]:
    """The problems that an otherwise healthy daemon with this mesh puts into its status."""
    core = MagicMock()
    core.options = LaunchOptions()
    core.runner.node.mesh, core.runner.node.load.is_overloaded = mesh, False
    core.runner.node.storage_error = core.disk.problem = core.host_routes.problem = None
    for part in (core.kernel, core.networks):
        part.problems.return_value = []
    core.host_routes.overlaps.return_value = []
    core.kernel.sleeve.end_to_end.undecryptable_peers.return_value = []
    return Reporter(core, None, None, MagicMock())._core_problems()


def test_a_state_that_stays_different_is_reported_until_it_is_repaired() -> None:
    cluster, (first, second) = start(2)
    cluster.hosts[2].run(lambda: second.add("old"))
    cluster.run(100)
    second.is_deaf = True
    cluster.hosts[1].run(lambda: first.add("word"))
    cluster.run(59)
    assert not stalls(cluster)
    cluster.run_until(lambda: stalls(cluster) == {1: {2}, 2: {1}}, 45)
    assert "gossip with h1 has stalled" in provoked_alone(
        Code.GOSSIP_STALLED, reported(cluster.hosts[2].mesh)
    )
    second.is_deaf = False
    cluster.run_until(lambda: not stalls(cluster), 45)
    assert second.words == {"old", "word"}


def test_connections_that_carry_only_the_handshake_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """As behind a firewall that drops large segments: each connection times out, and is replaced."""
    cluster, _ = start(2)
    host = cluster.hosts[2]
    receive = host.received
    monkeypatch.setattr(host, "received", lambda link, data: host.neighbours or receive(link, data))
    for _ in range(3):
        cluster.run(20)
        cluster.network.reset_between([(host.ip, cluster.hosts[1].ip)])
    cluster.run_until(lambda: 2 in stalls(cluster), 20)


@pytest.mark.slow
def test_constant_changes_and_outages_are_no_stall() -> None:
    cluster, channels = start(5)
    for second in range(200):
        cluster.hosts[1].run(lambda word=f"word{second}": channels[0].add(word))
        if second == 2:
            cluster.cut([5], range(1, 5), reset=True)
        if second == 50:
            cluster.network.heal()
        cluster.run(1)
        assert not stalls(cluster)


def test_changes_that_are_always_in_transit_are_no_stall() -> None:
    """Digests never match, because both hosts change the state faster than the link delivers."""
    cluster, channels = start(2, latency=0.6)
    for step in range(240):
        for number, channel in enumerate(channels, 1):
            cluster.hosts[number].run(partial(channel.add, f"word{number}-{step}"))
        cluster.run(0.5)
        assert not stalls(cluster)
