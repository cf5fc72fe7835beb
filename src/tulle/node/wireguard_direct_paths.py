"""Direct paths in the kernel: WireGuard paths to peers that have no link to this host.

The sleeve finds the endpoint of such a peer by hole punching. WireGuard uses the same UDP port, so NATs also
pass its packets. A working path gives the forwarding tables a hop to the peer.

A path is opened in one of four ways, and works while its probes pass:

- ``found``: the sleeve reaches the peer. The path stays *found* until ``lost`` is called.
- ``use_relay``: the sleeve does not reach the peer, but a common neighbour's kernel forwards the packets (a
  kernel relay).
- ``adopt``, later ``take_over``: an earlier daemon or a closed link has left a tunnel in the kernel.
- ``rejoin``: other hosts report a former neighbour whose daemon is down.

``end`` closes any path. ``keep`` also closes a path that is not *found*, if it has failed or is not needed.
Losing the sleeve's path alone closes no working path: the sleeve stops with the peer's daemon, but the peer's
kernel continues.
"""

from collections.abc import Container, Iterable
from random import Random

import msgspec

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tables import Hop, ShortId
from tulle.datapath.transport import Neighbour, TransportState, TransportStatus
from tulle.datapath.wireguard import WireguardTransport
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName

INHERITED_LIFETIME = 30.0
"""Seconds that a new path gets to begin working, if it was not opened by ``found``."""


class _Path(msgspec.Struct):
    """The state of the WireGuard path to one peer."""

    short_id: ShortId
    found: bool = True  # the sleeve reaches the peer
    kept_until: float = 0.0  # a path that is not found may take until this monotonic time to begin working


def _not_found(short_id: ShortId, now: Instant) -> _Path:
    """A new path to a peer that the sleeve does not reach."""
    return _Path(short_id, found=False, kept_until=now.mono + INHERITED_LIFETIME)


class WireguardDirectPaths:
    """Opens and closes these paths in the WireGuard ``transport``, which probes them.

    The transport knows only links, so each path is presented to it as a link with a negative id.
    """

    def __init__(self, transport: WireguardTransport, rng: Random) -> None:
        self._transport = transport
        self._rng = rng
        self._paths: dict[PeerName, _Path] = {}
        self._inherited: set[str] = set()
        """Addresses inside WireGuard that were adopted, and have no path yet."""

    def found(self, peer: PeerName, short_id: ShortId, endpoint: UdpAddress, now: Instant) -> None:
        """The sleeve reaches this peer at this endpoint."""
        link, path = _link(peer), self._paths.get(peer)
        if path is None:
            self._begin(peer, _Path(short_id), endpoint, now)
            return
        path.found = True
        if path.short_id != short_id:
            path.short_id = short_id
            self._transport.short_id_changed(link, short_id, now)
        self._transport.found_at(link, endpoint)

    def use_relay(self, peer: PeerName, short_id: ShortId, alias: UdpAddress, now: Instant) -> None:
        """Send to this peer through a kernel relay, which forwards what is sent to the endpoint ``alias``."""
        self.found(peer, short_id, alias, now)
        # ``found`` was called only to open the path or set its endpoint: the sleeve does not reach the peer.
        self._paths[peer] = _not_found(short_id, now)

    def check_now(self, peer: PeerName, now: Instant) -> None:
        """Probe the path, even if it is idle."""
        self._transport.check_now(_link(peer), now)

    def lost(self, peer: PeerName, now: Instant) -> None:
        """The sleeve does not reach this peer any more."""
        path = self._paths.get(peer)
        if path is not None:
            path.found = False
            if not self.is_useful(peer, now):
                self.end(peer, now)

    def adopt(self, addresses: Iterable[str]) -> None:
        """Note the tunnels that an earlier daemon or a closed link has left, by their addresses inside
        WireGuard.

        The other ends may still use these tunnels.
        """
        self._inherited.update(addresses)

    def take_over(self, peer: PeerName, short_id: ShortId, now: Instant) -> None:
        """Open a path if this peer's address was adopted.

        Call this once the mesh reaches the peer through other hosts, and so knows its short id.
        """
        if not self._inherited or peer in self._paths:
            return
        address = self._transport.address_of(peer)
        if address in self._inherited:
            self._inherited.discard(address)
            self._begin(peer, _not_found(short_id, now), endpoint=None, now=now)

    def rejoin(self, peer: PeerName, short_id: ShortId, endpoint: UdpAddress, now: Instant) -> Hop | None:
        """Open a path to a host without a daemon, whose kernel knows this host from an earlier run."""
        if peer not in self._paths:
            self._begin(peer, _not_found(short_id, now), endpoint, now)
        return self.direct().get(peer)

    def keep(self, peers: Container[PeerName], now: Instant, unneeded: Container[PeerName] = ()) -> None:
        """Close each path that is not found, if one of these applies:

        - Its peer is not among ``peers``, the hosts that may still be alive.
        - ``kept_until`` has passed, and the path does not work.
        - ``kept_until`` has passed, and its peer is ``unneeded``: it gets a path only when there is traffic.
        """
        for peer in [peer for peer, path in self._paths.items() if not path.found]:
            is_idle = peer in unneeded and now.mono >= self._paths[peer].kept_until
            if peer not in peers or is_idle or not self.is_useful(peer, now):
                self.end(peer, now)

    def end(self, peer: PeerName, now: Instant) -> None:
        if self._paths.pop(peer, None) is not None:
            self._transport.link_down(_link(peer), now)

    def _begin(self, peer: PeerName, path: _Path, endpoint: UdpAddress | None, now: Instant) -> None:
        """Open a path, as a link of the transport. ``endpoint`` is None for an adopted tunnel."""
        ip, port = endpoint or ("", 0)
        uid = self._rng.getrandbits(64)
        neighbour = Neighbour(
            link=_link(peer),
            peer=peer,
            short_id=path.short_id,
            remote_ip=ip,
            local_ip="",
            conn_uid=uid,
            native=True,
            secret=True,  # frames must be encrypted
            outbound=endpoint is not None,  # makes the transport use ``remote_ip`` and ``remote_port``
            remote_port=port,
            translated=True,  # as behind NAT, so that the transport does not guess an endpoint otherwise
        )
        self._paths[peer] = path
        self._transport.link_up(neighbour, now)

    def is_open(self, peer: PeerName) -> bool:
        return peer in self._paths

    def is_found(self, peer: PeerName) -> bool:
        """Whether the sleeve reaches this peer directly."""
        return peer in self._paths and self._paths[peer].found

    def is_useful(self, peer: PeerName, now: Instant) -> bool:
        """Whether this open path works, or is so new that it may still begin to work."""
        return now.mono < self._paths[peer].kept_until or self.works(peer)

    def works(self, peer: PeerName) -> bool:
        return peer in self._paths and self.status(peer).state is TransportState.ESTABLISHED

    def status(self, peer: PeerName) -> TransportStatus:
        """The status for users. Raises KeyError if there is no path to this peer."""
        return self._transport.status(_link(peer))

    def hops(self) -> dict[PeerName, Hop]:
        """The hops of the paths that work."""
        return {peer: hop for peer, hop in self.direct().items() if self.works(peer)}

    def direct(self) -> dict[PeerName, Hop]:
        """The hops of all paths, working or not, because the kernel needs a hop to send probes."""
        hops = {peer: self._transport.hop(_link(peer)) for peer in self._paths}
        return {peer: hop for peer, hop in hops.items() if hop is not None}

    def names(self) -> dict[ShortId, PeerName]:
        """The short ids of peers with paths that work."""
        return {path.short_id: peer for peer, path in self._paths.items() if self.works(peer)}


def is_direct_path(link: LinkId) -> bool:
    return link < 0


def _link(peer: PeerName) -> LinkId:
    return LinkId(-1 - peer)
