"""Arranges kernel relays: WireGuard paths through the kernel of a common neighbour, for two peers that have
no direct path. Without one, the daemons relay these peers' frames by the sleeve, which is slower.

While containers on two such peers, the *ends*, exchange traffic, a path is set up in three steps:

1. The end with the lower peer ID sends a *request* to a common neighbour, the relay.
2. The relay registers both ends as its *clients*, and sends each a *grant*.
3. Each end opens a WireGuard path through the relay. Frames take that path while its probes pass. If it
   breaks, another request repairs it.

A *slot* is the number of a client at its relay. An *alias port* is a port at the relay's address that stands
for one relayed peer, because WireGuard tells peers apart by their endpoints. ``datapath.relay_tables`` has
the details.

No message is needed to keep a path alive, so it keeps working while all three daemons are down. The relay's
daemon does not see the traffic, and so cannot tell which clients are idle. It sends each client an *inquiry*
every minute, and a client that has no path through this relay replies with a *release*.
"""

import math
from collections.abc import Set
from typing import Annotated, NamedTuple

import msgspec

from tulle.datapath.relay_tables import ALIAS_PORTS, SLOTS, RelayClient, RelayedPath, RelayTables
from tulle.datapath.tables import ShortId, Tables
from tulle.datapath.wireguard import WireguardTransport
from tulle.instant import Instant
from tulle.mesh.channel import NeighbourUnicasts, Unicast
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.mesh import Mesh
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket
from tulle.node.wireguard_direct_paths import WireguardDirectPaths

REQUEST_INTERVAL = 8.0
"""Seconds that a relay gets before the next is tried. WireGuard repeats a lost handshake after 5 s."""
_QUICK_REQUESTS, _MAX_DOUBLINGS = 3, 6
"""After ``_QUICK_REQUESTS`` failed requests, the interval between requests doubles, up to ``_MAX_DOUBLINGS``
times. The reason: even a grant that does not work adds firewall rules, which slow the sleeve down.
"""
INQUIRY_INTERVAL = 60.0
"""Seconds between a relay's inquiries to its clients."""
IDLE_LIFETIME = 600.0
"""Seconds for which a path outlasts its traffic, as a link of a partial mesh does."""
_REVIEW_INTERVAL = 10.0
"""Seconds between checks of all paths and clients, unless ``review_soon`` is called."""
_RATE_LIMIT = 20, 4.0
"""The limit of received messages: the burst, and the rate per second. Each message may rewrite the kernel's
tables.
"""
_FORMAT = 1

_Slot = Annotated[int, msgspec.Meta(ge=SLOTS.start, lt=SLOTS.stop)]


class _Request(msgspec.Struct, frozen=True, array_like=True, tag=1):
    peer: PeerName


class _Grant(msgspec.Struct, frozen=True, array_like=True, tag=2):
    peer: PeerName
    own_slot: _Slot
    peer_slot: _Slot


class _Inquiry(msgspec.Struct, frozen=True, array_like=True, tag=3):
    pass


class _Release(msgspec.Struct, frozen=True, array_like=True, tag=4):
    pass


class _Demand(msgspec.Struct):
    """This end's need for a relay to one peer. Times are monotonic.

    Both ends have one, but only the end that sends requests uses ``next_request``, ``last_relay`` and
    ``requests``.
    """

    used_at: float  # when containers last exchanged traffic with the peer
    next_request: float = -math.inf
    last_relay: PeerName | None = None  # the neighbour that got the last request
    requests: int = 0
    """The number of requests since the path last worked."""
    granted_by: PeerName | None = None
    """The relay whose grant has not led to a working path yet, for ``failing_relay``. Cleared once the path
    works: a later failure may be only a reboot, which another request repairs."""


class _DeferredGrant(NamedTuple):
    relay: PeerName
    grant: _Grant
    expiry: float


class KernelRelays(NeighbourUnicasts):
    """The channel "tulle-relays". Each host can be both an end and a relay.

    ``adopted``: the relay tables that an earlier daemon left in the kernel.

    ``paths`` probes all WireGuard paths to peers without a link, whether direct or relayed. Its ``is_open``
    means that a path is probed, ``works`` that the probes pass, and ``is_useful`` that the path works or is
    still new.
    """

    name = "tulle-relays"

    def __init__(
        self, mesh: Mesh, transport: WireguardTransport, paths: WireguardDirectPaths, adopted: RelayTables
    ) -> None:
        super().__init__()
        self._mesh, self._transport, self._wireguard_paths = mesh, transport, paths
        self._relayed_paths = {path.peer: path for path in sorted(adopted.paths)}
        """As an end: the relay, slots and alias port for each peer."""
        self._demands: dict[PeerName, _Demand] = {}
        self._deferred: dict[PeerName, _DeferredGrant] = {}
        """By peer, a grant that arrived while the path to that peer still worked. Such a grant may be a
        repetition by a former relay, so it is used only if the path fails before the grant's ``expiry``.
        """
        self._clients = {client.peer: client for client in sorted(adopted.clients)}
        """As a relay: the slot and endpoint of each peer whose packets this kernel forwards."""
        self._rate_limit = TokenBucket(*_RATE_LIMIT)
        self._next_review = self._next_inquiry = -math.inf
        self.tables = adopted  # for the kernel: the paths and clients at the last ``update``

    def relay_to(self, peer: PeerName) -> PeerName | None:
        """The relay of the working path to this peer; None if there is no such path."""
        path = self._relayed_paths.get(peer)
        return path.relay if path is not None and self._wireguard_paths.works(peer) else None

    def failing_relay(self, peer: PeerName) -> PeerName | None:
        """The relay that last granted a path to this peer, if no probe has passed there."""
        demand = self._demands.get(peer)
        if demand is None or self._wireguard_paths.works(peer) or self._has_direct_endpoint(peer):
            return None
        return demand.granted_by

    def traffic_seen(self, partners: Set[PeerName], relay_only: Set[PeerName], now: Instant) -> bool:
        """Request relays, if necessary, for the ``partners`` with which containers exchange packets.

        ``relay_only``: the peers to which NAT traversal has failed. Returns whether messages are waiting.
        """
        for peer in sorted(partners & (self._relayed_paths.keys() | relay_only)):
            demand = self._demands.setdefault(peer, _Demand(now.mono))
            demand.used_at = now.mono
            sends_requests = self._mesh.self_name < peer  # step 1: only the end with the lower peer ID does
            is_due = sends_requests and now.mono >= demand.next_request
            if self._wireguard_paths.works(peer):
                demand.requests, demand.next_request = 0, -math.inf
            elif is_due and not self._has_direct_endpoint(peer):
                self._request(peer, demand, now)
        return bool(self.outbox)

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """See ``Channel``. Raises BadMessage."""
        message = unpack(payload, _FORMAT, _Request | _Grant | _Inquiry | _Release, "a relay")
        if message is None or not self._rate_limit.take(now.mono):
            return
        match message:
            case _Request():
                self._grant(src, message.peer)
            case _Grant():
                self._open(src, message, now)
            case _Inquiry() if not self._needs_relay(src):
                self.outbox.append(Unicast(src, pack(_FORMAT, _Release())))
            case _Release():
                self._clients.pop(src, None)
        self.review_soon()

    def review_soon(self) -> None:
        """Links, direct paths or keys have changed: make the next ``update`` check all paths and clients."""
        self._next_review = -math.inf

    def next_deadline(self) -> float:
        # ``tables`` still has a released client until the next ``update`` removes it.
        has_state = self._relayed_paths or self._clients or self._demands or self.tables.clients
        return self._next_review if has_state else math.inf

    def update(self, forwarding: Tables, now: Instant) -> bool:
        """Remove what is no longer needed, if that is due. Returns whether ``tables`` has changed.

        A host without a daemon is kept as long as the ``forwarding`` tables have a tunnel to it. A revoked
        host has no address inside WireGuard, and so is removed immediately.
        """
        if now.mono < self.next_deadline():
            return False
        self._next_review = now.mono + _REVIEW_INTERVAL
        # The addresses to which the kernel still has a tunnel, with or without a daemon there.
        tunnels = {hop.remote_ip for hop in forwarding.direct.values() if hop.remote_ip}
        self._open_deferred(now)
        self._review_paths(tunnels, now)
        self._review_clients(tunnels)
        if now.mono >= self._next_inquiry:
            self._next_inquiry = now.mono + INQUIRY_INTERVAL
            connected = sorted(peer for peer in self._clients if peer in self._mesh.neighbours)
            self.outbox.extend(Unicast(peer, pack(_FORMAT, _Inquiry())) for peer in connected)
        # The mesh must keep these links open, although it sees no traffic on them.
        self._mesh.relay_links = {*self._clients, *(path.relay for path in self._relayed_paths.values())}
        before = self.tables
        self.tables = RelayTables(frozenset(self._relayed_paths.values()), frozenset(self._clients.values()))
        return self.tables != before

    # -- as an end of a path -------------------------------------------------------------------------------

    def _request(self, peer: PeerName, demand: _Demand, now: Instant) -> None:
        """Ask the next common neighbour in turn to be the relay, beginning with the sleeve's relay."""
        # Only neighbours that have this channel can be relays.
        common = self._common_neighbours(peer) - self._mesh.neighbours_without(self.name)
        next_hop = self._mesh.routes.unicast.get(peer)
        relays = sorted(common, key=lambda relay: (relay != next_hop, relay))  # ``next_hop`` first
        if not relays:
            return
        turn = relays.index(demand.last_relay) + 1 if demand.last_relay in relays else 0
        doublings = min(max(demand.requests - _QUICK_REQUESTS, 0), _MAX_DOUBLINGS)
        demand.next_request = now.mono + REQUEST_INTERVAL * 2**doublings
        demand.last_relay = relays[turn % len(relays)]
        demand.requests += 1
        self.outbox.append(Unicast(demand.last_relay, pack(_FORMAT, _Request(peer))))

    def _open(self, relay: PeerName, grant: _Grant, now: Instant) -> None:
        """Open the path that a relay has granted, unless it is not needed or the current path still works."""
        peer = grant.peer
        to_relay = self._transport.underlay_ends().get(relay)  # the addresses of our tunnel to the relay
        short_id = next((number for number, owner in self._mesh.short_ids.items() if owner == peer), None)
        needs_no_relay = peer == self._mesh.self_name or self._has_direct_endpoint(peer)
        if to_relay is None or short_id is None or needs_no_relay:
            return
        if self._wireguard_paths.works(peer):  # probe it, and use the grant only if that fails
            self._deferred[peer] = _DeferredGrant(relay, grant, now.mono + REQUEST_INTERVAL)
            self._wireguard_paths.check_now(peer, now)
            return
        taken = {path.alias_port for path in self._relayed_paths.values() if path.peer != peer}
        if (alias_port := _first_free(ALIAS_PORTS, taken)) is not None:
            relay_ip, relay_port = to_relay.remote
            path = RelayedPath(peer, relay, relay_ip, relay_port, alias_port, grant.own_slot, grant.peer_slot)
            self._relayed_paths[peer] = path
            self._demands.setdefault(peer, _Demand(now.mono)).granted_by = relay
            # ``alias`` becomes the peer's WireGuard endpoint: the relay's address with the alias port.
            self._wireguard_paths.use_relay(peer, ShortId(short_id), path.alias, now)

    def _open_deferred(self, now: Instant) -> None:
        for peer, (relay, grant, expiry) in list(self._deferred.items()):
            if now.mono >= expiry:
                del self._deferred[peer]
            elif not self._wireguard_paths.works(peer):
                del self._deferred[peer]
                self._open(relay, grant, now)

    def _needs_relay(self, relay: PeerName) -> bool:
        """Whether this host has a path through that relay, or a deferred grant from it."""
        in_use = {path.relay for path in self._relayed_paths.values()}
        return relay in in_use or any(deferred.relay == relay for deferred in self._deferred.values())

    def _review_paths(self, tunnels: Set[str], now: Instant) -> None:
        for peer, path in list(self._relayed_paths.items()):
            if self._has_direct_endpoint(peer):
                del self._relayed_paths[peer]  # or a relayed packet would make WireGuard use the relay again
            elif not self._is_needed(path, tunnels, now):
                del self._relayed_paths[peer]
                self._wireguard_paths.end(peer, now)
            elif path.relay not in self._common_neighbours(peer):  # the relay, or only its daemon, is gone
                self._wireguard_paths.check_now(peer, now)
            elif self._wireguard_paths.works(peer):
                self._demands[peer].granted_by = None
        self._demands = {
            peer: demand
            for peer, demand in self._demands.items()
            if peer in self._relayed_paths or now.mono < demand.used_at + IDLE_LIFETIME
        }

    def _is_needed(self, path: RelayedPath, tunnels: Set[str], now: Instant) -> bool:
        """Whether to keep a path.

        An idle path is kept while the mesh has no route to the peer: without its daemon, the peer could not
        set up a new path.
        """
        peer = path.peer
        address = self._transport.address_of(peer)  # inside WireGuard; "" for a host without a valid key
        if not address or not self._transport.address_of(path.relay):
            return False
        used_at = self._demands.setdefault(peer, _Demand(now.mono)).used_at
        if now.mono >= used_at + IDLE_LIFETIME and peer in self._mesh.routes.unicast:
            return False
        if self._wireguard_paths.is_open(peer):
            return self._wireguard_paths.is_useful(peer, now)
        return address in tunnels  # an earlier daemon's path, which is not probed yet

    def _has_direct_endpoint(self, peer: PeerName) -> bool:
        """Whether the peer needs no relay: it has a link, or NAT traversal has found its endpoint."""
        return peer in self._mesh.neighbours or self._wireguard_paths.is_found(peer)

    def _common_neighbours(self, peer: PeerName) -> set[PeerName]:
        return self._mesh.routes.neighbours_of(self._mesh.self_name) & self._mesh.routes.neighbours_of(peer)

    # -- as a relay ----------------------------------------------------------------------------------------

    def _grant(self, first: PeerName, second: PeerName) -> None:
        """Register both ends as clients and send each a grant, if this host can relay between them."""
        ends = self._transport.underlay_ends()  # by neighbour: the underlay addresses of its tunnel
        capable = ends.keys() - self._mesh.neighbours_without(self.name)
        if first == second or not {first, second} <= capable:
            return
        if is_ipv6(ends[first].local_ip) != is_ipv6(ends[second].local_ip):
            return
        for peer in sorted({first, second} - self._clients.keys()):
            slot = _first_free(SLOTS, {client.slot for client in self._clients.values()})
            if slot is None:
                return
            self._clients[peer] = RelayClient(peer, slot, *ends[peer].remote, ends[peer].local_ip)
        for receiver, peer in ((first, second), (second, first)):
            grant = _Grant(peer, self._clients[receiver].slot, self._clients[peer].slot)
            self.outbox.append(Unicast(receiver, pack(_FORMAT, grant)))

    def _review_clients(self, tunnels: Set[str]) -> None:
        """Update the clients' endpoints, and remove the clients that need no relay or cannot use it.

        A client is removed if this host has no tunnel to it, or if it has links to all other clients.
        """
        ends = self._transport.underlay_ends()
        present = {peer for peer in self._clients if self._transport.address_of(peer) in tunnels}
        for peer, client in list(self._clients.items()):
            if peer not in present or self._has_links_to_all(peer, present):
                del self._clients[peer]
            elif peer in ends:
                self._clients[peer] = RelayClient(peer, client.slot, *ends[peer].remote, ends[peer].local_ip)

    def _has_links_to_all(self, peer: PeerName, clients: Set[PeerName]) -> bool:
        return clients <= {peer, *self._mesh.routes.neighbours_of(peer)}


def _first_free(numbers: range, taken: Set[int]) -> int | None:
    return next((number for number in numbers if number not in taken), None)
