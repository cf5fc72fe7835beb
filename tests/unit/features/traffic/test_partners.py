"""Which container or host has a MAC address."""

from ipaddress import IPv4Address
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tulle.features.traffic.partners import Partners
from tulle.host.maps.traffic import ANY_GROUP
from tulle.instant import Instant
from tulle.mesh.peername import PeerName, bridge_mac, format_name
from tulle.names.nameserver import Nameserver
from tulle.networks.mac_address import mac_bytes
from tulle.networks.network import SHARED, Network
from tulle.report.schema import ContainerReport

ME, OTHER = PeerName(0x0200_0000_0001), PeerName(0x0200_0000_0002)
SHOP = Network(name="shop", subnet="10.1.0.0/24")
WEB, FAR, UNKNOWN = "76:6f:00:00:00:01", "76:6f:00:00:00:02", "76:6f:00:00:00:03"
ADDRESS = IPv4Address("10.1.0.2")


@pytest.fixture
def names() -> Nameserver:
    """The records of the other host, as if they were here."""
    return Nameserver(OTHER, "tulle.internal")


@pytest.fixture
def partners(names: Nameserver) -> Partners:
    """On a host with one container, which knows where ``FAR`` is."""
    mesh = SimpleNamespace(
        self_name=ME, short_ids={2: OTHER}, nickname=lambda peer: {ME: "h1", OTHER: "h2"}[peer]
    )
    peers = {mac_bytes(FAR): 2, mac_bytes(bridge_mac(OTHER)): 2, mac_bytes(UNKNOWN): 3}
    here = {mac_bytes(WEB): ContainerReport(container="netns:web", mac=WEB, names=["web.tulle.internal."])}
    node, path = SimpleNamespace(mesh=mesh, names=names), SimpleNamespace(peer_of=peers.get)
    return Partners(cast(Any, node), cast(Any, path), bridge_mac(ME), here)


def described(partners: Partners, mac: str, network: Network = SHARED) -> tuple[str, str, str, str]:
    found = partners.describe(mac_bytes(mac), ADDRESS.packed, network)
    return found.kind, found.name, found.container, found.nickname


def test_local_and_remote_containers_are_identified(partners: Partners, names: Nameserver) -> None:
    assert described(partners, WEB) == ("container", "web", "netns:web", "h1")
    assert described(partners, FAR) == ("container", "10.1.0.2", "", "h2")
    names.add("netns:db", "db", ADDRESS, Instant(0, 0))
    assert described(partners, FAR) == ("container", "db", "netns:db", "h2")
    assert partners.describe(mac_bytes(FAR), bytes(4), SHARED).name == FAR


def test_a_name_on_another_network_is_not_taken(partners: Partners, names: Nameserver) -> None:
    names.add("netns:pay", "pay.shop.tulle.internal.", ADDRESS, Instant(0, 0))
    assert described(partners, FAR, SHOP)[1] == "pay"
    names.container_gone("netns:pay", Instant(0, 0))
    names.add("netns:db", "db", ADDRESS, Instant(0, 0))
    assert described(partners, FAR, SHOP)[1] == "10.1.0.2"


def test_hosts_groups_and_unknown_addresses_are_identified(partners: Partners) -> None:
    for host, nickname in ((ME, "h1"), (OTHER, "h2")):
        found = partners.describe(mac_bytes(bridge_mac(host)), ADDRESS.packed, SHARED)
        assert (found.kind, found.name, found.host) == ("host", nickname, format_name(host))
    assert partners.describe(ANY_GROUP, bytes(4), SHARED).kind == "group"
    assert described(partners, UNKNOWN) == ("container", "10.1.0.2", "", "")
