"""WireGuard's direct paths to peers without a link, against their kernels played by the test."""

from random import Random

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tables import Hop, ShortId
from tulle.datapath.tap_frame import ControlFrame, decode
from tulle.datapath.transport import SendFrame
from tulle.datapath.wireguard import WireguardTransport, inside_address
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.node.wireguard_direct_paths import WireguardDirectPaths

PEER, KEY = PeerName(7), b"k" * 32
HERE, THERE = inside_address(b"a" * 32), inside_address(KEY)
DOOR = UdpAddress("198.51.100.7", 20000)


class World:
    """The peer's kernel answers while it ``lives``."""

    def __init__(self) -> None:
        self.now = Instant(1000.0, 0.0)
        self.lives = True
        self.transport = WireguardTransport(b"a" * 32, 1376, 6783, 9, lambda _: KEY)
        self.transport.own_short_id(ShortId(1), self.now)
        self.direct_paths = WireguardDirectPaths(self.transport, Random(1))

    def run(self, seconds: float) -> None:
        end = self.now.mono + seconds
        while self.now.mono < end:
            self.now = self.now.later(0.1)
            self.transport.tick(self.now)
            for event in self.transport.collect():
                if isinstance(event, SendFrame) and self.lives:
                    asked = decode(event.data)
                    payload = asked.payload[:4] + b"\x02" + asked.payload[5:]
                    answer = ControlFrame(asked.src, asked.dst, asked.ethertype, payload, THERE)
                    self.transport.frame(answer.encode(), self.now)

    def meet(self) -> None:
        self.direct_paths.found(PEER, ShortId(5), DOOR, self.now)
        self.run(3)


def test_wireguard_reaches_peers_that_the_sleeve_has_found() -> None:
    world = World()
    world.meet()
    assert world.direct_paths.hops() == world.direct_paths.direct() == {PEER: Hop(THERE, HERE)}
    assert world.direct_paths.names() == {ShortId(5): PEER}
    assert [one.endpoint for one in world.transport.changed_peers() or ()] == [DOOR]


def test_a_path_is_kept_without_the_other_daemon_while_it_is_needed() -> None:
    world = World()
    world.meet()
    world.direct_paths.lost(PEER, world.now)
    world.run(30)
    world.direct_paths.keep({PEER}, world.now)
    assert world.direct_paths.hops().keys() == {PEER}
    world.direct_paths.keep(set(), world.now)
    assert world.direct_paths.direct() == {}
    assert world.transport.changed_peers() == frozenset()


def test_a_path_that_fails_is_closed_if_the_sleeve_has_none_either() -> None:
    world = World()
    world.meet()
    world.lives = False
    world.run(5)
    assert (world.direct_paths.hops(), world.direct_paths.direct().keys()) == ({}, {PEER})
    world.direct_paths.lost(PEER, world.now)
    assert world.direct_paths.direct() == {}


def test_a_new_short_id_and_a_new_address_change_nothing_else() -> None:
    world = World()
    world.meet()
    world.direct_paths.found(PEER, ShortId(6), UdpAddress("198.51.100.8", 20000), world.now)
    world.run(1)
    assert world.direct_paths.names() == {ShortId(6): PEER}
    assert [one.endpoint.ip for one in world.transport.changed_peers() or () if one.endpoint] == [
        "198.51.100.8"
    ]


def test_the_next_daemon_keeps_paths_in_the_kernel() -> None:
    world = World()
    world.direct_paths.adopt([THERE])
    world.direct_paths.take_over(PEER, ShortId(5), world.now)
    assert world.direct_paths.direct().keys() == {PEER}
    assert [one.endpoint for one in world.transport.changed_peers() or ()] == [None]
    world.direct_paths.keep({PEER}, world.now)
    world.run(3)
    assert world.direct_paths.hops().keys() == {PEER}
    world.direct_paths.found(PEER, ShortId(5), DOOR, world.now)
    assert [one.endpoint for one in world.transport.changed_peers() or ()] == [DOOR]


def test_only_existing_paths_are_taken_over() -> None:
    world = World()
    world.direct_paths.adopt(["240.0.0.9"])
    world.direct_paths.take_over(PEER, ShortId(5), world.now)
    assert world.direct_paths.direct() == {}


def test_a_path_to_a_host_without_a_daemon_needs_no_sleeve() -> None:
    world = World()
    assert world.direct_paths.rejoin(PEER, ShortId(5), DOOR, world.now) == Hop(THERE, HERE)
    assert [one.endpoint for one in world.transport.changed_peers() or ()] == [DOOR]
    world.run(60)
    world.direct_paths.keep({PEER}, world.now)
    assert world.direct_paths.hops() == {PEER: Hop(THERE, HERE)}
