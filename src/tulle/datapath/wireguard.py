"""The encrypted kernel transport: tests whether VXLAN frames get through WireGuard.

Inside WireGuard, each host has one address, which is computed from its public key. WireGuard accepts packets
from this address only from the owner of the key. So other modules treat such a neighbour like any other that
is reached by VXLAN, at this address.

On the underlay, WireGuard shares the mesh's UDP port with the sleeve (``host.firewall.ruleset``). So no other
port must be open, and the endpoints that the sleeve finds for peers behind NAT are valid for both.

WireGuard *roams*: it sends to wherever the peer's last packet came from. The sleeve chooses among a peer's
addresses by probing them. So the two can disagree about the peer's endpoint, which is resolved in these
steps:

1. ``found_at`` records the sleeve's endpoint.
2. ``endpoints_read`` regularly compares the kernel's endpoint with the sleeve's. If they differ, the caller
   has the sleeve probe its own endpoint. Without a reply, the peer has really moved, and the sleeve follows.
3. After a reply, ``corrections`` moves the kernel's endpoint back, and starts a pause.
4. If the endpoints agree after the pause, the disagreement is over. Otherwise step 2 repeats, and the next
   pause is twice as long.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from hashlib import sha256
from ipaddress import IPv4Address, IPv4Network

import msgspec

from tulle.datapath.due_times import DueTimes
from tulle.datapath.probe_schedule import ProbeSchedule
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tables import Hop, ShortId
from tulle.datapath.transport import AddressConfirmed, Neighbour, TransportState, TransportStatus
from tulle.datapath.vxlan import VxlanTransport
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName

INSIDE = IPv4Network("240.0.0.0/5")
"""All addresses inside WireGuard. Some clouds use this range, too. So only tunnelled frames to it go through
WireGuard."""

PORT_OFFSET = 3
"""The kernel's WireGuard listens on the mesh port plus this number, which is not reachable from outside."""

RENEWAL = 30.0
"""Seconds between *renewals* of a peer that does not reply: the kernel's peer is removed and created again.

WireGuard refuses a handshake whose timestamp is older than the peer's last handshake
(``wg_noise_handshake_consume_initiation`` in Linux 6.12). Without renewals, two hosts whose clocks were set
back by a day would not connect for a day.
"""

MIN_CORRECTION_PAUSE, MAX_CORRECTION_PAUSE = 4.0, 300.0
"""Seconds between corrections of an endpoint. The pause grows, because with asymmetric routes WireGuard roams
away again after every correction."""


def inside_address(key: bytes) -> str:
    """The address inside WireGuard of the host with this public key."""
    bits = 32 - INSIDE.prefixlen
    number = int.from_bytes(sha256(b"tulle wireguard address 1" + key).digest()[:4], "big") >> (32 - bits)
    return str(IPv4Address(int(INSIDE.network_address) | number))


def is_inside(address: str) -> bool:
    return ":" not in address and IPv4Address(address) in INSIDE


class WireguardPeer(msgspec.Struct, frozen=True, order=True):
    """The configuration of one peer of the kernel's WireGuard device.

    ``address`` is the peer's address inside WireGuard. ``endpoint`` is None if the peer is behind NAT, and
    must send first. If ``attempt`` changes, the peer is removed and created again (``RENEWAL``).
    """

    key: bytes
    address: str
    endpoint: UdpAddress | None
    attempt: int = 0


class CorrectEndpoint(msgspec.Struct, frozen=True):
    """A command for the kernel: move the peer with this key from the endpoint ``roamed`` back to ``wanted``.

    ``local_ip`` is our source address, or "" if the routing table chooses it.
    """

    key: bytes
    roamed: UdpAddress
    wanted: UdpAddress
    local_ip: str


class _Roaming(msgspec.Struct):
    """A disagreement between kernel and sleeve about an endpoint, from step 2 to step 4 above.

    ``endpoint``: the kernel's, as last read. ``next_correction``: the end of the current pause.
    """

    endpoint: UdpAddress
    next_correction: float
    pause: float = MIN_CORRECTION_PAUSE


class UnderlayEnds(msgspec.Struct, frozen=True):
    """The endpoint of a neighbour, and the address of this host to which that neighbour sends."""

    remote: UdpAddress
    local_ip: str


class _LinkPeer(msgspec.Struct):
    """The peer of a link. ``identity`` is its public key, or the reason why it has none.

    ``neighbour`` has its address outside WireGuard. ``endpoint`` is where the kernel should send: the link's
    address at first, later what the sleeve has found. ``attempt`` counts the renewals (``RENEWAL``).
    """

    neighbour: Neighbour
    identity: bytes | str
    endpoint: UdpAddress | None
    attempt: int = 0
    roaming: _Roaming | None = None

    @property
    def key(self) -> bytes | None:
        """Its public key, if it has one."""
        return self.identity if isinstance(self.identity, bytes) else None


class WireguardTransport(VxlanTransport):
    """VXLAN inside WireGuard. It also tells the kernel which WireGuard peers it needs (``changed_peers``).

    The base class sends the echoes, and decides whether each path works. This class gives it the neighbours'
    addresses inside WireGuard.

    ``identify`` returns a peer's public key, or as a ``str`` the reason why it has none. ``uid`` is a random
    number that marks this run's echoes to hosts without a route.
    """

    name = "wireguard"

    def __init__(
        self,
        own_key: bytes,
        mtu: int,
        mesh_port: int,
        uid: int,
        identify: Callable[[PeerName], bytes | str],
        schedule: ProbeSchedule | None = None,
    ) -> None:
        # VXLAN uses the next port, but only inside WireGuard: messages about firewalls name the mesh port.
        # This host's short id is set later.
        super().__init__(self_id=None, mtu=mtu, port=mesh_port + 1, watch_uid=uid, schedule=schedule)
        self._reported_port = mesh_port
        self._own_address = inside_address(own_key)
        self._identify = identify
        self._known: dict[LinkId, _LinkPeer] = {}
        self._renewals = DueTimes[LinkId]()  # see ``RENEWAL``
        self._last_outside: dict[str, str] = {}
        """The last address of each host outside WireGuard, by its address inside. It outlasts the link, so
        that the node can ask the mesh whether that host may reconnect."""
        self._no_device = ""  # why this host has no WireGuard device at the moment; "" if it has one
        self._last_peers: frozenset[WireguardPeer] | None = None
        self._changed = True  # ``changed_peers`` may have another result than ``_last_peers``

    def link_up(self, neighbour: Neighbour, now: Instant) -> None:
        """A link is up: start probing, if the peer's key is known."""
        identity = self._identify(neighbour.peer)
        endpoint = _first_endpoint(neighbour, own_mesh_port=self._reported_port)
        # If this link replaces another, keep ``attempt``: a change would end the peer's WireGuard session.
        attempt = next((peer.attempt for peer in self._last_peers or () if peer.key == identity), 0)
        self._known[neighbour.link] = _LinkPeer(neighbour, identity, endpoint, attempt)
        self._renewals.plan(neighbour.link, now.mono + RENEWAL)
        self._changed = True
        super().link_up(self._inside(neighbour), now)

    def link_down(self, link: LinkId, now: Instant) -> None:
        super().link_down(link, now)
        self._known.pop(link, None)
        self._renewals.drop(link)
        self._changed = True

    def short_id_changed(self, link: LinkId, short_id: ShortId | None, now: Instant) -> None:
        if known := self._known.get(link):
            known.neighbour = replace(known.neighbour, short_id=short_id)
        super().short_id_changed(link, short_id, now)

    def tick(self, now: Instant) -> None:
        """Probe the paths, and renew the peers that do not reply.

        Renewals need no deadline of their own, because the probes of a failed path cause ticks often enough.
        """
        super().tick(now)
        for link in self._renewals.take(now.mono):
            self._renewals.plan(link, now.mono + RENEWAL)
            path, known = self._paths[link], self._known[link]
            # Without an endpoint of our own, keep the kernel's peer: it may know one, and would lose it.
            if path.echoes.unanswered and not path.established and known.endpoint is not None:
                known.attempt += 1
                self._changed = True

    def found_at(self, link: LinkId, endpoint: UdpAddress) -> None:
        """The sleeve has received a reply from this link's peer at this endpoint."""
        known = self._known.get(link)
        if known is not None and known.endpoint != endpoint:
            known.endpoint, known.roaming = endpoint, None
            self._changed = True

    def endpoints_read(self, in_kernel: Mapping[bytes, UdpAddress], now: Instant) -> set[PeerName]:
        """Record the endpoints that were read from the kernel, by public key. Returns the peers whose
        endpoints the sleeve should probe."""
        doubtful = set()
        for known in self._known.values():
            actual = in_kernel.get(known.key) if known.key is not None else None
            is_paused = known.roaming is not None and now.mono < known.roaming.next_correction
            agree_after_pause = not is_paused and actual == known.endpoint
            if actual is None or agree_after_pause:  # step 4
                known.roaming = None
                continue
            # During a pause, keep the record even if the endpoints agree, because it has the pause's length.
            known.roaming = known.roaming or _Roaming(actual, next_correction=now.mono)
            known.roaming.endpoint = actual
            if not is_paused:  # step 2
                doubtful.add(known.neighbour.peer)
        return doubtful

    def corrections(self, confirmed: AddressConfirmed, now: Instant) -> list[CorrectEndpoint]:
        """Step 3: what the kernel must change, now that this endpoint is known to work."""
        commands = []
        for known in self._known.values():
            key, roaming = known.key, known.roaming
            if roaming is None or roaming.endpoint == known.endpoint:
                continue
            if known.endpoint == confirmed.endpoint and key is not None:
                roaming.next_correction = now.mono + roaming.pause
                roaming.pause = min(2 * roaming.pause, MAX_CORRECTION_PAUSE)
                commands.append(
                    CorrectEndpoint(key, roaming.endpoint, confirmed.endpoint, confirmed.local_ip)
                )
        return commands

    def endpoint_in_use(self, peer: PeerName) -> UdpAddress | None:
        """Where the kernel sends this peer's packets; None if that is unknown, or they do not pass."""
        for link, known in self._known.items():
            if known.neighbour.peer == peer and self._paths[link].established:
                return known.endpoint if known.roaming is None else known.roaming.endpoint
        return None

    def keys_changed(self, now: Instant) -> bool:
        """Look up each peer's key again, and restart the paths whose key has changed. Returns whether any
        has."""
        changed = False
        for link, known in self._known.items():
            identity = self._identify(known.neighbour.peer)
            if identity != known.identity:
                known.identity = identity
                self.restart(link, self._inside(known.neighbour), "the peer has another address", now)
                self._changed = changed = True
        return changed

    def device_changed(self, missing: str, now: Instant) -> None:
        """This host's WireGuard device is gone or back. ``missing`` is the reason why it is gone, or ""."""
        if missing != self._no_device:
            self._no_device = missing
            for link, known in self._known.items():
                self.restart(link, self._inside(known.neighbour), missing or "there is a new device", now)

    def hop(self, link: LinkId) -> Hop | None:
        """The next hop to a link's peer for the forwarding tables; None if WireGuard must not be used."""
        known = self._known.get(link)
        if known is None or known.key is None or self._permanent_reason(known.neighbour):
            return None
        return Hop(inside_address(known.key), self._own_address)

    def address_of(self, peer: PeerName) -> str:
        """The address of any peer inside WireGuard; "" if it has none."""
        identity = self._identify(peer)
        return inside_address(identity) if isinstance(identity, bytes) else ""

    def underlay_ends(self) -> dict[PeerName, UnderlayEnds]:
        """The underlay addresses of each neighbour with which WireGuard works, unless they are link-local."""
        ends = {}
        for link, known in self._known.items():
            remote, local_ip = known.endpoint, known.neighbour.local_ip
            if remote is None or not local_ip or not self._paths[link].established:
                continue
            is_link_local = "%" in remote.ip or "%" in local_ip  # such an address has a zone
            if is_ipv6(remote.ip) == is_ipv6(local_ip) and not is_link_local:
                ends[known.neighbour.peer] = UnderlayEnds(remote, local_ip)
        return ends

    def outside(self, inside: str) -> str:
        """The last address outside WireGuard of the host with this address inside; "" if unknown."""
        return self._last_outside.get(inside, "")

    def forget_addresses(self, former_members: Iterable[str]) -> None:
        """No host has these addresses inside WireGuard any more."""
        for inside in former_members:
            self._last_outside.pop(inside, None)

    def changed_peers(self, *, again: bool = False) -> frozenset[WireguardPeer] | None:
        """The peers that the kernel's device needs for all links.

        Returns None if they have not changed since the last call, unless ``again`` is set.
        """
        if not (self._changed or again):
            return None
        self._changed = False
        by_key: dict[bytes, WireguardPeer] = {}
        for link, known in self._known.items():
            hop, key = self.hop(link), known.key
            if hop is not None and key is not None:
                by_key[key] = WireguardPeer(key, hop.remote_ip, known.endpoint, known.attempt)
        peers = frozenset(by_key.values())
        if peers == self._last_peers and not again:
            return None
        self._last_peers = peers
        return peers

    def needed_path_mtu(self, link: LinkId) -> int | None:
        """None: this transport works with any MTU, as WireGuard's packets may be fragmented."""
        return None

    def status(self, link: LinkId) -> TransportStatus:
        status = super().status(link)
        return replace(status, encrypted=status.state is TransportState.ESTABLISHED)

    def _inside(self, neighbour: Neighbour) -> Neighbour:
        """The neighbour with its address inside WireGuard, where no NAT changes addresses."""
        key = self._known[neighbour.link].key
        address = inside_address(key) if key is not None else ""
        if address and neighbour.remote_ip:
            self._last_outside[address] = neighbour.remote_ip
        return replace(neighbour, remote_ip=address, local_ip=self._own_address, translated=False)

    def _unusable_reason(self, neighbour: Neighbour) -> str:
        """Why WireGuard cannot be used with a neighbour now, for any reason; "" if it can."""
        identity = self._known[neighbour.link].identity
        reason = super()._unusable_reason(neighbour) or self._no_device
        return reason or (identity if isinstance(identity, str) else "")

    def _permanent_reason(self, neighbour: Neighbour) -> str:
        """Why WireGuard can never be used with a neighbour; "" if it may be."""
        if not neighbour.secret:  # a flag, not a key
            return "frames to this peer need no encryption"
        return self._other_port(neighbour)  # "" unless its mesh port differs from ours


def _first_endpoint(neighbour: Neighbour, own_mesh_port: int) -> UdpAddress | None:
    """The endpoint of a peer until the sleeve has found a better one; None behind NAT (``translated``)."""
    if neighbour.outbound:  # we have dialled, so the connection's remote port is the peer's mesh port
        return UdpAddress(neighbour.remote_ip, neighbour.remote_port)
    if neighbour.translated:
        return None
    return UdpAddress(neighbour.remote_ip, neighbour.mesh_port or own_mesh_port)
