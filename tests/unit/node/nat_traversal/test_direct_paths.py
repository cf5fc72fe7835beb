"""Direct paths: the rendezvous and the sleeve at work together, between two peers and a wire between them."""

import pytest
from membership.members_lab import Lab as MembersLab

from sim.nat.internet import Network
from sim.nat.peers import Host, short_id
from tulle.datapath.sleeve.commands import PathCounters, UdpAddress
from tulle.datapath.sleeve.native import BUSY_FOR
from tulle.datapath.tables import sleeve_hop
from tulle.instant import Instant
from tulle.mesh.channel import Unicast
from tulle.mesh.peername import PeerName
from tulle.node.nat_traversal.agreement import public_key
from tulle.node.nat_traversal.path_offers import Candidate, Go, Offer, Origin, encode
from tulle.node.nat_traversal.rendezvous import KEEP_LOST_SECONDS, TRY_TIMEOUT
from tulle.node.nat_traversal.traversal import Path

LOW, HIGH = PeerName(1), PeerName(2)
IDS = {LOW: short_id(LOW), HIGH: short_id(HIGH)}


class World:
    """Two hosts on one LAN, which can be cut. Messages over the mesh arrive immediately."""

    def __init__(self, members: tuple[PeerName, ...] = (LOW, HIGH)) -> None:
        """``members``: the hosts that belong to an encrypted cluster."""
        lab = MembersLab(2)
        lab.introduce()
        channels = {name: lab.hosts[name] for name in members}
        self.now = Instant(1000.0, 0.0)
        self.network, self.nowhere = Network(), Network()
        self.low = Host(LOW, self.network, "192.168.1.5", lambda: self.now, channels.get(LOW))
        self.high = Host(HIGH, self.network, "192.168.1.6", lambda: self.now, channels.get(HIGH))
        self.low.know(HIGH)
        self.high.know(LOW)

    def cut(self) -> None:
        self.low.network = self.high.network = self.nowhere

    def heal(self) -> None:
        self.low.network = self.high.network = self.network

    def run(self, seconds: float) -> None:
        end = self.now.mono + seconds
        while self.now.mono < end:
            self.now = self.now.later(0.05)
            while sum((self.low.turn(), self.high.turn(), self._talk(self.low), self._talk(self.high))):
                pass

    def _talk(self, host: Host) -> bool:
        other = self.high if host is self.low else self.low
        said, host.channel.outbox[:] = list(host.channel.outbox), []
        for one in said:
            assert isinstance(one, Unicast)
            other.channel.receive("weave", one.payload, host.name, self.now)
        return bool(said)


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def low(world: World) -> Host:
    return world.low


@pytest.fixture
def high(world: World) -> Host:
    return world.high


def test_two_peers_find_each_other_by_their_own_addresses(world: World, low: Host, high: Host) -> None:
    world.run(4)
    assert low.direct_paths.hops() == {HIGH: sleeve_hop(IDS[HIGH])}
    assert high.direct_paths.hops() == {LOW: sleeve_hop(IDS[LOW])}
    assert "direct path" in low.log[0]


def test_the_mesh_connects_to_a_peer_found_at_a_local_address(world: World, low: Host) -> None:
    world.run(4)
    assert low.mesh.met_at == {HIGH: ("192.168.1.6", 6783)}


def test_the_rendezvous_learns_which_peers_have_traffic(
    world: World, low: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.run(4)
    told = []
    monkeypatch.setattr(low.direct_paths._rendezvous, "frames_sent", lambda **what: told.append(what))
    ((path, _),) = low._open.values()
    low.sleeve.counted({path: PathCounters(5000, 5000, 5000, 0)}, world.now)
    low.direct_paths.relayed({PeerName(7)}, world.now)
    assert told == [{"relayed": {PeerName(7)}, "direct": {HIGH: world.now.mono + BUSY_FOR}, "now": world.now}]


def test_peers_with_direct_paths_are_dialled_with_longer_pauses(world: World, low: Host) -> None:
    world.run(4)
    assert low.mesh.no_hurry == {HIGH}
    world.cut()
    world.run(4)
    assert low.mesh.no_hurry == set()


def test_direct_path_status_for_users(world: World, low: Host) -> None:
    (before,) = low.direct_paths.views()
    assert (before.endpoint, before.status, before.traversal.path) == (None, None, Path.NONE)
    world.run(4)
    (view,) = low.direct_paths.views()
    assert view.endpoint == UdpAddress("192.168.1.6", 6783)
    assert view.traversal.path is Path.WORKING
    assert view.status is not None
    assert view.status.encrypted
    assert view.status.rtt is not None


def test_a_lost_direct_path_is_not_used_after_two_seconds_and_recovers(world: World, low: Host) -> None:
    world.run(40)
    world.cut()
    world.run(2.5)
    assert low.direct_paths.hops() == {}
    assert low.mesh.met_at == {HIGH: None}
    assert "lost" in low.log[-1]
    world.heal()
    world.run(10)
    assert low.direct_paths.hops() != {}


def test_peers_that_move_find_each_other_again(world: World, low: Host, high: Host) -> None:
    world.run(40)
    for host, ip in ((low, "172.16.0.5"), (high, "172.16.0.6")):
        host.leave()
        host.settle(world.network, ip)
    world.run(10)
    assert low.direct_paths.hops() != {}
    assert low.mesh.met_at == {HIGH: ("172.16.0.6", 6783)}


def test_a_link_ends_the_direct_path_and_all_that_belongs_to_it(world: World, low: Host) -> None:
    world.run(4)
    low.mesh.established = {HIGH}
    low.topology_changed()
    world.run(0.1)
    assert low.direct_paths.hops() == {}
    assert low.open_paths == []
    assert low.direct_paths.views() == []
    assert low.mesh.met_at == {HIGH: None}


def test_a_direct_path_to_a_lost_peer_keeps_its_short_id(world: World, low: Host) -> None:
    world.run(4)
    low.know()
    world.run(10)
    assert low.direct_paths.hops() == {HIGH: sleeve_hop(IDS[HIGH])}
    assert low.direct_paths.names() == {IDS[HIGH]: HIGH}
    low.know(HIGH)
    world.run(10)
    assert len(low.open_paths) == 1


def test_a_lost_peer_does_not_keep_a_short_id_that_another_peer_has(world: World, low: Host) -> None:
    """Frames for the new owner would go to it."""
    world.run(4)
    low.know()
    low.direct_paths.topology_changed({PeerName(3): IDS[HIGH]}, world.now)
    world.run(0.2)
    assert low.direct_paths.names() == {}
    assert low.direct_paths.hops() == {}


def test_a_lost_direct_path_to_a_lost_peer_is_closed_after_a_while(world: World, low: Host) -> None:
    world.run(4)
    low.know()
    world.cut()
    world.run(4)
    assert low.direct_paths.hops() == {}
    world.run(KEEP_LOST_SECONDS)
    assert low.open_paths == []


@pytest.mark.gate
@pytest.mark.parametrize("member", [LOW, HIGH])
def test_a_member_meets_no_peer_without_a_host_key(member: PeerName) -> None:
    world = World((member,))
    world.run(20)
    assert world.low.direct_paths.hops() == {}


def test_without_a_password_paths_are_plain() -> None:
    world = World(())
    world.run(4)
    assert world.low.direct_paths.hops() != {}
    assert [path.keys for path in world.low.open_paths] == [None]


def test_false_offers_cause_only_a_few_small_packets() -> None:
    """An offer that names hosts which have nothing to do with it, followed by a go."""
    world = World(())
    high = world.high
    victims = [UdpAddress(f"203.0.113.{number}", 53) for number in range(1, 9)]
    lie = Offer(1, public_key(b"p" * 32), tuple(Candidate(Origin.SEEN, victim) for victim in victims))
    for message in (lie, Go(1)):
        high.channel.receive("weave", encode(message), LOW, world.now)
    for _ in range(int(3 * TRY_TIMEOUT / 0.05)):
        high.turn()
        world.now = world.now.later(0.05)
    for victim in victims:
        received = [one for one in high.sent if one.endpoint == victim]
        assert 0 < len(received) <= 60
        assert all(one.size == 0 and len(one.message) < 100 for one in received)
    assert high.open_paths == []
