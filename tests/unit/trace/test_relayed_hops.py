"""``trace`` and the map name the relay, and ``trace`` tells a kernel relay from the relayed sleeve."""

import asyncio

import pytest
from features.feature_rig import FeatureRig
from msgspec import structs
from report.reports import recorded

from testlib.stand_ins import UNUSED, async_returning
from tulle.features.cluster_view.host_view import host_view
from tulle.features.trace.hops import Hops
from tulle.report.schema import (
    ConnectionAttrs,
    ConnectionReport,
    DirectPathReport,
    Report,
    UnicastRoute,
    nicknames,
)
from tulle.trace.diagnosis import diagnose
from tulle.trace.facts import Hop, Interface, Location, Replies
from tulle.trace.path import End, TracedPath

PEER_IDS = {name: peer for peer, name in nicknames(recorded("three-peers")).items()}


def report_of_h1(kernel_transport: str) -> Report:
    """h1 reaches h3 through h2, with which it speaks WireGuard."""
    report, relay, peer = recorded("three-peers"), PEER_IDS["h2"], PEER_IDS["h3"]
    wireguard, attrs = ConnectionAttrs(name="wireguard", rtt=1.0), ConnectionAttrs(name=kernel_transport)
    link = ConnectionReport(
        address="192.0.2.2:6783", outbound=True, state="established", info="", peer=relay, attrs=wireguard
    )
    path = DirectPathReport(peer=peer, nick_name="h3", state="relayed", via="h2", sealed=True, attrs=attrs)
    route = UnicastRoute(dest=peer, via=relay)
    router = structs.replace(report.router, connections=[link], direct_paths=[path], unicast_routes=[route])
    return structs.replace(report, router=router)


def container_on(number: int) -> End:
    host, address = f"h{number}", f"10.32.0.{number}"
    location = Location(peer=PEER_IDS[host], host=host, name="box", container="netns:box", address=address)
    return End(location, Interface(name="tulle0", up=True, mtu=1376, addresses=[address], route="tulle0"))


@pytest.mark.parametrize(("kernel_transport", "shown"), [("wireguard", "wireguard"), ("", "sleeve")])
def test_trace_shows_the_transport_of_the_relayed_traffic(kernel_transport: str, shown: str) -> None:
    hops = Hops(FeatureRig().core.rpc, UNUSED, async_returning(report_of_h1(kernel_transport)))
    first = asyncio.run(hops.hop(PEER_IDS["h3"]))
    second = Hop(at="h2", to="h3", transport="wireguard", rtt=2.0)
    path = TracedPath(
        start=container_on(1), end=container_on(3), replies=Replies(ping=True), hops=[first, second]
    )
    assert f"{shown}, 3.0 ms, no loss; relayed by h2" in [
        step.text.partition(", because")[0] for step in diagnose(path).steps
    ]


def test_the_map_does_not_show_a_kernel_relay_as_a_direct_path() -> None:
    path = host_view(report_of_h1("wireguard")).paths[-1]
    assert (path.peer, path.transport, path.via) == (PEER_IDS["h3"], "", "h2")


def test_a_failed_dial_to_another_address_does_not_hide_a_connection() -> None:
    report = report_of_h1("")
    (link,) = report.router.connections
    failed = ConnectionReport(
        address="198.51.100.2:6783", outbound=True, state="retrying", info="", peer=link.peer
    )
    report = structs.replace(report, router=structs.replace(report.router, connections=[link, failed]))
    rig = FeatureRig()
    hops = Hops(rig.core.rpc, rig.node.hosts, async_returning(report))
    assert asyncio.run(hops.hop(link.peer)).transport == "wireguard"
