"""Whole nodes with both transports: the better one is used, the other stands by, and both are reported."""

from collections.abc import Callable

from node.world import Member, World
from tulle.datapath.probe_schedule import IDLE_INTERVAL
from tulle.datapath.sleeve.commands import OpenPath, SetPeerNames, UsePath
from tulle.datapath.tables import TransportKind
from tulle.mesh.peername import PeerName


def pair() -> tuple[World, Member, Member]:
    world = World(sleeve=True)
    one, two = world.pair()
    return world, one, two


def transport(member: Member) -> str | None:
    (link,) = member.node.mesh.links()
    return member.node.transports.chosen(link.link)


def established(member: Member) -> int:
    """How often the mesh was told that the link to the other is established or is not."""
    me = member.node.mesh.peers()[member.node.mesh.self_name]
    return me.version


def waits(world: World, done: Callable[[], bool], limit: float) -> float:
    begun = world.now.mono
    while not done():
        world.pass_time(0.1)
        assert world.now.mono - begun <= limit
    return world.now.mono - begun


def test_the_sleeve_stands_by_while_the_kernel_carries_frames() -> None:
    world, one, two = pair()
    world.pass_time(0.2)
    assert [transport(one), transport(two)] == ["fastdp", "fastdp"]
    world.pass_time(3 * IDLE_INTERVAL)
    (link,) = one.node.mesh.links()
    states = [
        (name, status.state) for name, status in one.node.transports.statuses(link.link, world.now.mono)
    ]
    assert states == [("fastdp", "established"), ("sleeve", "established")]
    (hop,) = one.tables.routes.values()
    assert hop.transport is TransportKind.VXLAN


def test_traffic_moves_to_the_sleeve_and_back_and_the_mesh_does_not_notice() -> None:
    world, one, two = pair()
    world.pass_time(3 * IDLE_INTERVAL)
    before = established(one)
    for member in (one, two):
        member.transport.fail("blocked")
    world.pass_time(0.1)
    assert [transport(one), transport(two)] == ["sleeve", "sleeve"]
    (hop,) = one.tables.routes.values()
    assert hop.transport is TransportKind.SLEEVE
    aims = [order for order in one.orders if isinstance(order, UsePath)]
    assert aims[-1].short_id == hop.peer
    assert any("go by sleeve now, no longer by fastdp: blocked" in note for note in one.notes)
    for member in (one, two):
        member.transport.recover()
    world.pass_time(1)
    assert transport(one) == "sleeve"
    (link,) = one.node.mesh.links()
    (_, better), _ = one.node.transports.statuses(link.link, world.now.mono)
    assert "works again; will be used if it works for" in better.reason
    waits(world, lambda: transport(one) == transport(two) == "fastdp", 9)
    assert one.node.transport_changes == {"sleeve": 1, "fastdp": 1}
    assert established(one) == before


def test_a_link_without_any_transport_is_not_established_and_says_why() -> None:
    world, one, two = pair()
    world.udp = False
    for member in (one, two):
        member.transport.fail("blocked")
    world.pass_time(8)
    assert transport(one) is None
    assert any("no frames get through to" in note for note in one.notes)
    world.udp = True
    world.pass_time(3)
    assert transport(one) == "sleeve"


def test_a_change_with_an_interruption_counts_and_a_return_to_the_same_transport_does_not() -> None:
    world, one, two = pair()
    world.pass_time(3 * IDLE_INTERVAL)
    assert transport(one) == "fastdp"
    world.udp = False
    for member in (one, two):
        member.transport.fail("blocked")
    waits(world, lambda: transport(one) is None, 60)
    for _ in range(2):
        world.udp = True
        waits(world, lambda: transport(one) == "sleeve", 60)
        assert one.node.transport_changes == {"sleeve": 1, "fastdp": 0}
        world.udp = False
        waits(world, lambda: transport(one) is None, 60)


def test_the_commands_for_a_path_come_together_with_its_link() -> None:
    """Before anything else is said of the path, and after the sockets' side knows who its peer is."""
    world, one, _ = pair()
    assert any(isinstance(order, OpenPath) for order in one.orders)
    world.pass_time(3 * IDLE_INTERVAL)
    kinds = [type(order) for order in one.orders]
    known = [order for order in one.orders if isinstance(order, SetPeerNames)]
    assert kinds.index(OpenPath) < kinds.index(UsePath)
    assert PeerName(2) in known[-1].names.values()


def test_when_a_peer_dies_its_path_dies_too() -> None:
    world, one, two = pair()
    world.pass_time(1)
    world.kill(two)
    assert one.paths == {}
