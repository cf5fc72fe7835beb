"""Takes a snapshot of the mesh's peers, routes and tunnels, from which the forwarding tables are computed.

For each neighbour, the snapshot has up to three hops:

- ``hops`` uses the transport that works and is chosen.
- ``direct`` uses the kernel tunnel that is allowed for this neighbour. It exists even while that tunnel does
  not work, because probes need it. Despite its name, it is unrelated to ``direct_paths``.
- ``relays`` uses the sleeve, for frames that a WireGuard neighbour must pass on. The sleeve encrypts them as
  far as their destination, whereas WireGuard would let the neighbour read them.
"""

from collections.abc import Iterator, Mapping, Set

from tulle.datapath.forwarding import MeshView
from tulle.datapath.tables import Hop, ShortId, TransportKind, sleeve_hop
from tulle.datapath.wireguard import WireguardTransport
from tulle.mesh.mesh import Mesh
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.node.transports import Transports


def hop_of(transports: Transports, link: LinkId) -> Hop | None:
    """The hop for frames over a link; None if no transport works."""
    kind = transports.kind(link)
    if kind is None:
        return None
    neighbour = transports.choices[link].neighbour
    if transports.chosen(link) == WireguardTransport.name:
        return transports.encrypted_hop(link)
    if kind is TransportKind.VXLAN:  # without WireGuard
        return Hop(neighbour.remote_ip, neighbour.local_ip)
    return None if neighbour.short_id is None else sleeve_hop(neighbour.short_id)


class AnnouncedConnections(Mapping[PeerName, frozenset[PeerName]]):
    """The established connections that each peer has announced, computed when needed.

    ``generation`` is the mesh's change counter for these announcements. Two objects are equal if it is the
    same, so comparing them computes nothing.
    """

    def __init__(self, peers: Mapping[PeerName, PeerSummary], generation: int) -> None:
        self._peers = dict(peers)
        self._generation = generation
        self._found: dict[PeerName, frozenset[PeerName]] = {}

    def __getitem__(self, name: PeerName) -> frozenset[PeerName]:
        cached = self._found.get(name)
        if cached is None:
            links = self._peers[name].connections
            cached = self._found[name] = frozenset(link.name for link in links if link.established)
        return cached

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AnnouncedConnections) and self._generation == other._generation

    __hash__ = None  # type: ignore[assignment]

    def __iter__(self) -> Iterator[PeerName]:
        return iter(self._peers)

    def __len__(self) -> int:
        return len(self._peers)


def view_of(
    mesh: Mesh,
    transports: Transports,
    recent: Mapping[PeerName, Hop],
    direct_paths: Mapping[PeerName, Hop],
    former_members: Set[PeerName] = frozenset(),
) -> MeshView:
    """The snapshot of the mesh. ``former_members`` are left out, even if other hosts still forward their
    frames.

    ``direct_paths``: the hops that NAT traversal has found. ``recent``: the hops of links that have just
    closed.
    """
    hops = {}
    relays = {}
    direct = {}
    for link, choice in transports.choices.items():
        neighbour = choice.neighbour
        must_encrypt = neighbour.secret
        is_link_local = "%" in neighbour.remote_ip  # an IPv6 address with its interface
        if not must_encrypt and not is_link_local:  # plain VXLAN
            direct[neighbour.peer] = Hop(neighbour.remote_ip, neighbour.local_ip)
        elif (encrypted := transports.encrypted_hop(link)) is not None:
            direct[neighbour.peer] = encrypted
        hop = hop_of(transports, link)
        if hop is not None:
            hops[neighbour.peer] = hop
        if choice.chosen == WireguardTransport.name and neighbour.short_id is not None:
            relays[neighbour.peer] = sleeve_hop(neighbour.short_id)
    # If a neighbour's daemon hangs, routes avoid its link, although its kernel tunnel still works. So the
    # hops to hung neighbours and to WireGuard neighbours are also passed as direct paths, which are used for
    # frames to that neighbour whatever the route is.
    wireguard_or_hung = *relays.keys(), *mesh.hung_neighbours()
    despite_routes = {peer: hops[peer] for peer in wireguard_or_hung if peer in hops}
    return MeshView(
        me=mesh.self_name,
        short_ids={
            owner: ShortId(short_id)
            for short_id, owner in mesh.short_ids.items()
            if owner not in former_members
        },
        former_members=frozenset(former_members),
        connections=AnnouncedConnections(mesh.peers(), mesh.claims_generation),
        routes=mesh.routes,
        hops=hops,
        direct=direct,
        recent=recent,
        direct_paths={**direct_paths, **despite_routes},
        relays=relays,
        is_complete=not mesh.placeholders,
    )
