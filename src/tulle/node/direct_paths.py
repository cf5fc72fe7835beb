"""Maintains direct paths to peers that have no link to this host, usually because both are behind NAT.

``Rendezvous`` arranges a path with the peer, and the sleeve opens and probes it. This module connects those
two with the mesh. Frames to a peer use its direct path while that works, and are relayed by other hosts
otherwise. In an encrypted cluster, a working sleeve path is followed by a WireGuard path to the same
endpoint, which takes precedence.

A WireGuard path has a second origin. When a link closes, its WireGuard tunnel is worth keeping, because it
needs no daemon at the other end, unlike relaying by the sleeve. The tunnel becomes a direct path in three
steps:

1. ``link_lost`` notes the peer's address inside the tunnel.
2. The mesh reaches the peer through other hosts, and the peer no longer reports the link.
3. ``keys_changed`` takes the tunnel over, and from then on it is probed.

The tunnels that an earlier daemon left in the kernel (``adopt``) are taken over in the same way.

The node reads the paths in four forms:

    method     includes                              maps
    working    working sleeve paths                  short id -> peer
    names      working sleeve and WireGuard paths    short id -> peer
    hops       working sleeve and WireGuard paths    peer -> hop
    direct     all WireGuard paths, working or not   peer -> hop
"""

from collections.abc import Mapping, Set
from ipaddress import IPv4Network
from random import Random

import msgspec

from tulle.datapath.sleeve.commands import PathId, UdpAddress, UsePath
from tulle.datapath.sleeve.transport import SleeveTransport
from tulle.datapath.tables import Hop, ShortId, Tables, sleeve_hop
from tulle.datapath.transport import DirectPathDown, DirectPathUp, TransportStatus
from tulle.datapath.wireguard import WireguardTransport, is_inside
from tulle.instant import Instant
from tulle.membership.channel import MembersChannel
from tulle.mesh.mesh import Mesh
from tulle.mesh.peername import PeerName
from tulle.node.nat_traversal.candidates import LocalAddresses
from tulle.node.nat_traversal.rendezvous import CheckDirectPath, OpenDirectPath, Rendezvous
from tulle.node.nat_traversal.traversal import TraversalView
from tulle.node.reach import Interface, Reach
from tulle.node.wireguard_direct_paths import WireguardDirectPaths


class _DirectPath(msgspec.Struct):
    """A direct path in the sleeve."""

    path: PathId
    short_id: ShortId | None  # the peer's last short id that the mesh knew
    works: bool = False
    endpoint: UdpAddress | None = None  # the peer's UDP address; None until the path has worked


class DirectPathView(msgspec.Struct, frozen=True):
    """How a peer without a link is reached, for ``tulle status``.

    ``endpoint`` is the peer's UDP address, if the sleeve reaches it directly. ``status`` and ``transport``
    describe the working path, which may also pass through a kernel relay. Without such a path they are empty.
    """

    traversal: TraversalView
    endpoint: UdpAddress | None
    status: TransportStatus | None
    transport: str = ""


class DirectPaths:
    """Keeps a sleeve path, and perhaps a WireGuard path, to each peer that ``Rendezvous`` has reached.

    ``overlay``: the container address range, whose addresses are never tried as a peer's. ``encrypted``: the
    WireGuard paths, called ``_kernel_paths`` below; None if this host does not use WireGuard.
    """

    def __init__(
        self,
        mesh: Mesh,
        sleeve: SleeveTransport,
        overlay: IPv4Network | None,
        rng: Random,
        members: MembersChannel | None = None,
        encrypted: WireguardDirectPaths | None = None,
        is_on: bool = True,
    ) -> None:
        self._mesh, self._sleeve = mesh, sleeve
        self._local_addresses = LocalAddresses(mesh.config.port, overlay)
        me = mesh.self_name
        self._rendezvous = Rendezvous(me, self._local_addresses, rng, members, mesh.load)
        self._sleeve_paths: dict[PeerName, _DirectPath] = {}
        self._kernel_paths = encrypted
        self._lost_links: dict[PeerName, str] = {}
        """The addresses inside WireGuard of former neighbours, until step 3 above."""
        # The peers that get no direct path:
        self._linked: Set[PeerName] = frozenset()  # they have a link, whether or not frames pass on it
        self._unneeded: Set[PeerName] = frozenset()  # in a partial mesh, until there is traffic with them
        self._former_members: frozenset[PeerName] = frozenset()  # removed or expelled
        self._is_on = is_on
        if is_on:
            mesh.add_channel(self._rendezvous)

    @classmethod
    def turned_off(cls, mesh: Mesh, sleeve: SleeveTransport) -> DirectPaths:
        """An instance that learns of no peer, and so does nothing."""
        return cls(mesh, sleeve, overlay=None, rng=Random(0), is_on=False)

    def adopt(self, tables: Tables) -> None:
        """Note the WireGuard tunnels in an earlier daemon's tables, which ``keys_changed`` takes over."""
        if self._kernel_paths is not None:
            addresses = [hop.remote_ip for hop in tables.direct.values()]
            self._kernel_paths.adopt(address for address in addresses if address and is_inside(address))

    # -- called by the node --------------------------------------------------------------------------------

    def addresses_changed(self, addresses: Mapping[Interface, Reach], now: Instant) -> None:
        """Set the addresses on our interfaces."""
        if self._local_addresses.set_local(addresses):
            self._rendezvous.addresses_changed(now)

    def link_lost(self, peer: PeerName, inside: str) -> None:
        """A link has closed while its WireGuard tunnel reached the peer at the address ``inside``."""
        self._lost_links[peer] = inside

    def topology_changed(self, short_ids: Mapping[PeerName, ShortId], now: Instant) -> None:
        """Peers, links or short ids have changed."""
        if not self._is_on:
            return
        me = self._mesh.peers()[self._mesh.self_name]
        established = {link.name for link in me.connections if link.established}
        pending = {link.name for link in me.connections} - established
        reachable = self._reached_by_gossip()
        unneeded = {peer for peer in reachable if not self._mesh.needs_link(peer)}
        # Peers that have a link, or need none, get no attempt at a direct path.
        self._rendezvous.set_peers(reachable, linked=established | unneeded, pending=pending, now=now)
        newly_needed = self._unneeded - unneeded
        self._rendezvous.request_offers(newly_needed, now)  # this host has ignored their offers until now
        self._linked, self._unneeded = established | pending, unneeded
        if self._kernel_paths is not None:
            for peer in self._linked:  # a link has its own WireGuard path
                self._kernel_paths.end(peer, now)
                self._lost_links.pop(peer, None)
            self.keys_changed(short_ids, now)
        self._update_short_ids(short_ids, now)

    def _update_short_ids(self, short_ids: Mapping[PeerName, ShortId], now: Instant) -> None:
        """Give each sleeve path, and the WireGuard path that follows it, the current short id of its peer.

        A peer that the mesh has forgotten keeps its short id, until another peer has that id.
        """
        given_away = set(short_ids.values())
        for peer, direct_path in self._sleeve_paths.items():
            kept = direct_path.short_id if direct_path.short_id not in given_away else None
            short_id = short_ids.get(peer, kept)
            if direct_path.short_id != short_id:
                direct_path.short_id = short_id
                self._sleeve.set_direct_short_id(direct_path.path, short_id, now)
            self._update_kernel_path(peer, now)

    def keys_changed(self, short_ids: Mapping[PeerName, ShortId], now: Instant) -> None:
        """Take over the WireGuard tunnels of closed links and of an earlier daemon (step 3 above).

        A tunnel's address follows from the peer's WireGuard key, so the tunnel cannot be matched with its
        peer before that key is known. This runs after each change of the keys or of the topology.
        """
        if self._kernel_paths is not None:
            without_link = self._reached_by_gossip() & (short_ids.keys() - self._linked)
            for peer in without_link:
                if peer in self._lost_links and not self._announces_link(peer):
                    self._kernel_paths.adopt([self._lost_links.pop(peer)])
                self._kernel_paths.take_over(peer, short_ids[peer], now)  # only if its tunnel was adopted

    def credentials_changed(self, now: Instant) -> None:
        """The members have changed: close the paths whose peer's host key is no longer valid."""
        self._rendezvous.credentials_changed(now)

    def refuse(self, peers: frozenset[PeerName], now: Instant) -> None:
        """Close all paths to these former members."""
        self._former_members = peers
        self._rendezvous.refuse(peers)
        if self._kernel_paths is not None:
            for peer in peers:
                self._kernel_paths.end(peer, now)

    def endpoint_found(self, order: UsePath, now: Instant) -> None:
        """The sleeve has chosen the peer's UDP address for one of its paths."""
        for peer, direct_path in self._sleeve_paths.items():
            if direct_path.path == order.path and direct_path.endpoint != order.endpoint:
                direct_path.endpoint = order.endpoint
                self._update_discovered_address(peer, direct_path, now)
                self._update_kernel_path(peer, now)

    def rejoin(self, peer: PeerName, short_id: ShortId, endpoint: UdpAddress, now: Instant) -> Hop | None:
        """Open a WireGuard path to a former neighbour whose daemon is down, but whose kernel knows this host.

        Returns the path's hop; None if there is no such path.
        """
        return self._kernel_paths.rejoin(peer, short_id, endpoint, now) if self._kernel_paths else None

    def relayed(self, peers: Set[PeerName], now: Instant) -> None:
        """Note that frames to these peers go over relays.

        If the number of direct paths is at its limit, such peers displace peers whose direct path is idle.
        """
        last_used = {peer: self._sleeve.busy_until(known.path) for peer, known in self._sleeve_paths.items()}
        self._rendezvous.frames_sent(relayed=peers, direct=last_used, now=now)

    def path_changed(self, event: DirectPathUp | DirectPathDown, now: Instant) -> str | None:
        """A sleeve path works now, or is lost. Returns a log line; None if it is no current direct path."""
        direct_path = self._sleeve_paths.get(event.peer)
        if direct_path is None or direct_path.path != event.path:
            return None
        direct_path.works = isinstance(event, DirectPathUp)
        self._update_discovered_address(event.peer, direct_path, now)
        self._update_directly_reachable(now)
        self._update_kernel_path(event.peer, now)
        who = self._mesh.label(event.peer)
        if isinstance(event, DirectPathUp):
            self._rendezvous.path_works(event.peer, now)
            return f"frames to {who} take a direct path now, no longer a relay"
        self._rendezvous.path_lost(event.peer, event.reason, now)
        return f"the direct path to {who} is lost, frames go over a relay: {event.reason}"

    def apply_changes(self, short_ids: Mapping[PeerName, ShortId], now: Instant) -> bool:
        """Open, probe and close the paths as ``Rendezvous`` orders.

        Returns whether there was any order, in which case ``hops`` may have changed.
        """
        events = self._rendezvous.collect()
        for event in events:
            if isinstance(event, CheckDirectPath):
                if event.peer in self._sleeve_paths:
                    self._sleeve.check_path(self._sleeve_paths[event.peer].path, now)
                continue
            self._close(event.peer, now)  # also before ``OpenDirectPath``, which replaces the old path
            if isinstance(event, OpenDirectPath):
                short_id = short_ids.get(event.peer)
                path = self._sleeve.open_direct(event.peer, short_id, event.path, event.endpoints, now)
                self._sleeve_paths[event.peer] = _DirectPath(path, short_id)
        return bool(events)

    def keep(self, peers: Set[PeerName], now: Instant) -> None:
        """Drop what is no longer needed. ``peers``: the hosts that may still be alive.

        The closed links to all other hosts are forgotten. WireGuard paths that have failed or are not needed
        are closed, unless the sleeve reaches their peer.
        """
        self._lost_links = {peer: inside for peer, inside in self._lost_links.items() if peer in peers}
        if self._kernel_paths is not None:
            self._kernel_paths.keep(peers, now, self._unneeded)

    # -- time ----------------------------------------------------------------------------------------------

    def tick(self, now: Instant) -> bool:
        """Do what is due. Returns whether anything was due, or a NAT has changed our public address."""
        if not self._is_on:
            return False
        moved = self._local_addresses.set_seen(self._sleeve.sightings().values())
        if moved:
            self._rendezvous.addresses_changed(now)
        return self._rendezvous.tick(now) or moved

    def next_deadline(self) -> float:
        return self._rendezvous.next_deadline()

    # -- status --------------------------------------------------------------------------------------------

    @property
    def relay_only(self) -> frozenset[PeerName]:
        """The peers to which the last attempt at a direct path has failed."""
        return self._rendezvous.relay_only

    def hops(self) -> dict[PeerName, Hop]:
        """The hops of the paths that work. WireGuard takes precedence over the sleeve."""
        by_kernel = self._kernel_paths.hops() if self._kernel_paths is not None else {}
        return {peer: sleeve_hop(short_id) for short_id, peer in self.working().items()} | by_kernel

    def direct(self) -> dict[PeerName, Hop]:
        """The hops of all WireGuard direct paths, working or not: the kernel needs them for probes."""
        return self._kernel_paths.direct() if self._kernel_paths is not None else {}

    def names(self) -> dict[ShortId, PeerName]:
        """The short ids of peers with direct paths, which the mesh may have forgotten."""
        return self.working() | (self._kernel_paths.names() if self._kernel_paths is not None else {})

    def working(self) -> dict[ShortId, PeerName]:
        """Peers with a working path in the sleeve, by short id."""
        return {
            direct_path.short_id: peer
            for peer, direct_path in self._sleeve_paths.items()
            if direct_path.works and direct_path.short_id is not None
        }

    def views(self) -> list[DirectPathView]:
        """The status of every peer without a link."""
        return [self._view(traversal) for traversal in self._rendezvous.views()]

    # -- internals -----------------------------------------------------------------------------------------

    def _reached_by_gossip(self) -> set[PeerName]:
        return self._mesh.routes.unicast_all.keys() - self._former_members

    def _announces_link(self, peer: PeerName) -> bool:
        """Whether the peer still reports a working link to this host.

        While it does, the forwarding tables keep the hop of that link without probes.
        """
        links = self._mesh.peers()[peer].connections
        return any(link.name == self._mesh.self_name and link.established for link in links)

    def _view(self, traversal: TraversalView) -> DirectPathView:
        direct_path = self._sleeve_paths.get(traversal.peer)
        endpoint = direct_path.endpoint if direct_path is not None and direct_path.works else None
        if self._kernel_paths is not None and self._kernel_paths.works(traversal.peer):
            status = self._kernel_paths.status(traversal.peer)
            return DirectPathView(traversal, endpoint, status, WireguardTransport.name)
        if direct_path is None or not direct_path.works:
            return DirectPathView(traversal, endpoint=None, status=None)
        status = self._sleeve.path_status(direct_path.path)
        return DirectPathView(traversal, direct_path.endpoint, status, self._sleeve.name)

    def _close(self, peer: PeerName, now: Instant) -> None:
        direct_path = self._sleeve_paths.pop(peer, None)
        if direct_path is not None:
            self._sleeve.close_direct(direct_path.path)
            self._mesh.connector.set_discovered_address(peer, None, now)
            self._update_directly_reachable(now)
            self._update_kernel_path(peer, now)

    def _update_directly_reachable(self, now: Instant) -> None:
        reached = {peer for peer, direct_path in self._sleeve_paths.items() if direct_path.works}
        self._mesh.connector.set_directly_reachable(reached, now)

    def _update_kernel_path(self, peer: PeerName, now: Instant) -> None:
        """Tell the WireGuard paths where the sleeve reaches this peer, or that it no longer does."""
        direct_path = self._sleeve_paths.get(peer)
        if self._kernel_paths is None or peer in self._linked:
            return
        if direct_path is None or not direct_path.works:
            self._kernel_paths.lost(peer, now)
        elif direct_path.short_id is not None and direct_path.endpoint is not None:
            self._kernel_paths.found(peer, direct_path.short_id, direct_path.endpoint, now)

    def _update_discovered_address(self, peer: PeerName, direct_path: _DirectPath, now: Instant) -> None:
        """Let the mesh dial a peer at its direct path's endpoint, if that is the peer's own LAN address."""
        is_local = direct_path.works and direct_path.endpoint in self._rendezvous.local_endpoints(peer)
        self._mesh.connector.set_discovered_address(peer, direct_path.endpoint if is_local else None, now)
