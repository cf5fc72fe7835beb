"""How neighbours are reached, and who may be sent frames in the clear."""

from types import SimpleNamespace
from typing import Any

from node.world import FakeTransport
from tulle.datapath.forwarding import MeshView
from tulle.datapath.tables import Hop, ShortId, TransportKind, sleeve_hop
from tulle.datapath.wireguard import WireguardTransport, inside_address
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId, LinkUp
from tulle.mesh.peername import PeerName
from tulle.node.mesh_view import view_of
from tulle.node.transport_choice import GRACE
from tulle.node.transports import Transports

NOW = Instant(1.0, 1.0)
ME, PEER = PeerName(1), PeerName(2)
LINK = LinkId(7)
SECRET = b"k" * 32
DIRECT_PATHS = {PeerName(3): sleeve_hop(ShortId(9))}


class FakeSleeve(FakeTransport):
    kind = TransportKind.SLEEVE


def picture(
    *transports: FakeTransport,
    key: bytes | None = None,
    trusted: bool = False,
    short_id: int | None = 5,
    remote_ip: str = "10.0.0.2",
) -> MeshView:
    """With one neighbour, whose link uses these transports."""
    both = Transports(transports)
    names = tuple(transport.name for transport in transports)
    up = LinkUp(LINK, PEER, remote_ip, "10.0.0.1", True, 5, names, key, trusted, True)
    both.link_up(up, None if short_id is None else ShortId(short_id), NOW)
    both.collect(NOW.later(GRACE))
    mesh: Any = SimpleNamespace(
        self_name=ME,
        short_ids={},
        peers=dict,
        routes=None,
        claims_generation=0,
        placeholders=(),
        hung_neighbours=set,
    )
    return view_of(mesh, both, {}, DIRECT_PATHS)


def test_a_tunnel_goes_from_address_to_address() -> None:
    seen = picture(FakeTransport())
    assert seen.hops == seen.direct == {PEER: Hop("10.0.0.2", "10.0.0.1")}


def test_a_sleeve_goes_to_a_short_id_while_the_tunnel_is_probed() -> None:
    tunnel = FakeTransport()
    tunnel.works = False
    seen = picture(tunnel, FakeSleeve("sleeve"))
    assert seen.hops == {PEER: sleeve_hop(ShortId(5))}
    assert seen.direct == {PEER: Hop("10.0.0.2", "10.0.0.1")}


def test_a_peer_without_a_short_id_is_not_reached_by_the_sleeve() -> None:
    assert picture(FakeSleeve("sleeve"), short_id=None).hops == {}


def test_peers_that_need_encryption_get_no_unencrypted_hops() -> None:
    assert picture(FakeSleeve("sleeve"), key=SECRET).direct == {}
    assert picture(FakeSleeve("sleeve"), key=SECRET, trusted=True).direct != {}


def test_tunnels_need_addresses_that_are_valid_everywhere() -> None:
    seen = picture(FakeSleeve("sleeve"), remote_ip="fe80::2%eth0")
    assert seen.hops == {PEER: sleeve_hop(ShortId(5))}
    assert seen.direct == {}


def test_direct_paths_are_no_neighbours() -> None:
    seen = picture(FakeTransport())
    assert seen.direct_paths == DIRECT_PATHS
    assert seen.hops.keys() == {PEER}


def test_relays_get_what_the_daemon_has_encrypted_for_the_last_host() -> None:
    """WireGuard takes what is for the neighbour itself."""
    key = b"b" * 32
    wireguard = WireguardTransport(b"a" * 32, 1376, 6783, 9, lambda _: key)
    wireguard.own_short_id(ShortId(1), NOW)
    both = Transports([wireguard, FakeSleeve("sleeve")])
    names = ("wireguard", "sleeve")
    both.link_up(
        LinkUp(LINK, PEER, "10.0.0.2", "10.0.0.1", True, 5, names, SECRET, False, True), ShortId(5), NOW
    )
    both.choices[LINK].works("wireguard", NOW.mono)
    both.choices[LINK].chosen = "wireguard"
    mesh: Any = SimpleNamespace(
        self_name=ME,
        short_ids={},
        peers=dict,
        routes=None,
        claims_generation=0,
        placeholders=(),
        hung_neighbours=set,
    )
    both.collect(NOW)
    seen = view_of(mesh, both, {}, {})
    inside = Hop(inside_address(key), inside_address(b"a" * 32))
    assert seen.direct == {PEER: inside}
    assert seen.hop_for(PEER, PEER) == inside
    assert seen.hop_for(PeerName(3), PEER) == sleeve_hop(ShortId(5))
