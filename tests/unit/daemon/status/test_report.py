"""What the daemon knows, in the report's shape."""

from ipaddress import IPv4Address, ip_address
from typing import Any, cast

from node.world import RANGE, Member, World

from testlib.multicast_groups import group_of
from tulle.daemon.status.sections import dns_report, ipam_report, mac_reports, router_report, timestamp
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import TransportState, TransportStatus
from tulle.host.bpf.layout import Counter, Traffic
from tulle.host.vxlan.device import DeviceNames
from tulle.report.schema import ConnectionReport, RouterReport

ONE, TWO = "00:00:00:00:00:01", "00:00:00:00:00:02"


class FakePath:
    """A data path that has counted a little."""

    in_kernel, reason, names = True, "", DeviceNames.of("tulle")

    def __init__(self, member: Member) -> None:
        self.member = member

    def counters(self) -> dict[Counter, int]:
        return dict.fromkeys(Counter, 3)

    def traffic(self, peer: ShortId) -> Traffic:
        return Traffic(tx_packets=1, tx_bytes=100, rx_packets=2, rx_bytes=200)

    def mac_count(self) -> int:
        return len(self.macs())

    def macs(self) -> dict[bytes, ShortId | None]:
        neighbours = list(self.member.tables.routes)
        macs = dict(zip([b"\x02\0\0\0\0\x08"], neighbours, strict=False))
        return {b"\x02\0\0\0\0\x07": None, b"\x02\0\0\0\0\x09": ShortId(4000), **macs}

    def last_seen(self) -> dict[bytes, float]:
        return {b"\x02\0\0\0\0\x07": 60.0}


def report(world: World, member: Member) -> RouterReport:
    return router_report(member.node, cast(Any, FakePath(member)), world.now.mono, 0.0, {"sleeve_dropped": 4})


def only(router: RouterReport) -> ConnectionReport:
    (connection,) = router.connections
    return connection


def test_an_established_connection_with_its_transport_and_traffic() -> None:
    world = World()
    one, _ = world.pair()
    router = report(world, one)
    connection = only(router)
    assert (connection.state, connection.info) == ("established", f"fastdp {TWO}(h2)")
    assert (connection.address, connection.outbound) == ("10.0.0.2:6783", True)
    assert (connection.attrs.name, connection.attrs.mtu, connection.attrs.rtt) == ("fastdp", 1376, 1.0)
    assert connection.peer == TWO
    assert connection.attrs.reason == ""
    assert connection.traffic is not None
    assert connection.traffic.received_bytes == 200
    assert router.targets == ["10.0.0.2"]
    assert (router.counters["flooded"], router.counters["sleeve_dropped"]) == (3, 4)
    assert (router.mac_count, router.macs) == (3, [])
    macs = mac_reports(one.node.mesh, cast(Any, FakePath(one)))
    assert [(row.mac[-2:], row.name, row.last_seen) for row in macs] == [
        ("07", ONE, "1970-01-01T00:01:00Z"),
        ("08", TWO, ""),
        ("09", "00:00:00:00:00:00", ""),
    ]


def test_multicast_listeners_are_reported_by_group() -> None:
    world = World()
    one, two = world.pair()
    groups = frozenset(group_of(ip_address(text)) for text in ("239.1.2.3", "ff05::1", "224.0.0.251"))
    one.node.multicast.channel.want(groups, "", world.now)
    two.node.multicast.channel.want(groups, "its bridge cannot tell", world.now)
    world.pass_time(1)
    first, second = report(world, one).multicast_interests
    assert (first.peer, first.groups, first.everything) == (ONE, ["239.1.2.3", "ff05::1"], False)
    assert (second.peer, second.groups, second.everything) == (TWO, [], True)


def test_peers_and_routes() -> None:
    world = World()
    one, _ = world.pair()
    router = report(world, one)
    assert [(peer.name, len(peer.connections)) for peer in router.peers] == [(ONE, 1), (TWO, 1)]
    assert [(route.dest, route.via) for route in router.unicast_routes] == [
        (ONE, "00:00:00:00:00:00"),
        (TWO, TWO),
    ]
    assert [(route.source, route.via) for route in router.broadcast_routes] == [(ONE, [TWO]), (TWO, [])]


def test_a_pending_connection_gives_each_transports_reason_once() -> None:
    world = World()
    one, _ = world.pair()
    one.transport.fail("blocked")
    one.transport.status = lambda link: TransportStatus(  # type: ignore[method-assign]
        TransportState.LOST, None, None, False, "blocked"
    )
    world.pass_time(1)
    connection = only(report(world, one))
    assert (connection.state, connection.info) == ("pending", f"{TWO}(h2)")
    assert connection.attrs.reason == "fastdp: blocked; sleeve: turned off here"
    assert [attempt.state for attempt in connection.attrs.transports] == ["failed", "unusable"]


def test_an_unreachable_target_is_reported() -> None:
    world = World()
    one = world.add(1)
    one.node.connect(["10.0.0.9:7000", "host.example"], False, world.now)
    world.pass_time(0.5)
    rows = {row.address: row for row in report(world, one).connections}
    assert rows["10.0.0.9:7000"].state == "failed"
    assert "connection refused, retry in " in rows["10.0.0.9:7000"].info
    assert any(address.startswith("host.example") for address in rows)


def test_a_peer_whose_connection_to_us_ended_is_shown_with_the_reason() -> None:
    world = World()
    one, two = world.pair()
    world.kill(one)
    world.pass_time(0.2)
    connection = only(report(world, two))
    assert (connection.state, connection.peer) == ("failed", ONE)
    assert connection.info.startswith("connection closed by the peer, retry in ")


def test_addresses_are_reported_before_and_after_the_ipam_bootstrap() -> None:
    world = World()
    one, two = world.pair()
    assert ipam_report(one.ipam, one.ipam.held()).entries == []
    one.ipam.allocate(1, "c1", RANGE, world.now)
    world.pass_time(1)
    ours = ipam_report(one.ipam, one.ipam.held())
    assert (ours.range, ours.active_ips, ours.range_num_ips) == ("10.40.0.0/24", 1, 256)
    assert sum(entry.size for entry in ours.entries) == 256
    assert {entry.peer for entry in ours.entries} <= {ONE, TWO}
    assert all(entry.is_known_peer for entry in ipam_report(two.ipam, {}).entries)


def test_dns_names_are_reported() -> None:
    world = World()
    one = world.add(1)
    one.names.add("c1", "web", IPv4Address("10.40.0.1"), world.now)
    made = dns_report(one.names, "169.254.53.53:53", 1, ["9.9.9.9"])
    (entry,) = made.entries
    assert (entry.hostname, entry.origin, entry.address) == ("web.tulle.internal.", ONE, "10.40.0.1")
    assert (made.domain, made.upstream) == ("tulle.internal.", ["9.9.9.9"])


def test_removed_names_are_listed_only_on_request() -> None:
    world = World()
    names = world.add(1).names
    names.add("c1", "job", IPv4Address("10.40.0.1"), world.now)
    names.container_gone("c1", world.now)
    assert dns_report(names, "", 1, []).entries == []
    (entry,) = dns_report(names, "", 1, [], with_tombstones=True).entries
    assert entry.tombstone


def test_times_are_in_utc() -> None:
    assert timestamp(0.9) == "1970-01-01T00:00:00Z"
