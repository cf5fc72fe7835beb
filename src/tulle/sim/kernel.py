"""Imitates one host's eBPF data path for the simulator: forwards frames by the tables that the daemon wrote.

A DIRECT frame goes only to a neighbour's own address (``Tables.direct``). A ROUTED frame follows
``Tables.routes``, so other hosts may relay it. Each hop uses plain VXLAN, VXLAN inside WireGuard
(``is_inside``), or the sleeve, through the TAP device.

The only traffic of simulated containers is pings.
"""

import math
import struct
from collections import Counter
from functools import lru_cache
from typing import Protocol

from tulle.datapath import wireguard
from tulle.datapath.relay_tables import RelayTables
from tulle.datapath.tables import Hop, HopId, ShortId, Tables, TransportKind, stand_in
from tulle.datapath.tap_frame import ECHO_ETHERTYPE, ControlFrame, Delivery, decode
from tulle.datapath.traffic_report import TrafficReport
from tulle.errors import BadMessage
from tulle.mesh.peer_addresses import is_ipv6
from tulle.sim.connection_ends import own_address
from tulle.sim.network import Network
from tulle.sim.packets import CONTAINER_ETHERTYPE, HOPS, Packet
from tulle.sim.wireguard import SimulatedWireguard

_ECHO_HEAD = struct.Struct(">IB")  # a magic number, and ``_ASK`` or ``_ANSWER``
_ASK, _ANSWER = 1, 2
_PING, _PONG = b"ping", b"pong"
BY_SLEEVE = "0.0.16.0"
"""A made-up sender address for frames that arrive by the sleeve, which the daemon passes to the kernel."""
SENDER_GRACE = 30.0
"""Seconds for which a former neighbour's frames are still accepted, as in ``core.kernel``."""
_BULK_PINGS = 10
"""Pings after which traffic is *bulk*, so its MTU matters. Imitates ``core.node.path_use.LARGE_PACKET``."""

is_inside = lru_cache(maxsize=4096)(wireguard.is_inside)


class Tap(Protocol):
    """The daemon's end of the TAP device."""

    def frame(self, data: bytes) -> None:
        """A control frame for the daemon."""

    def send_by_sleeve(self, packet: Packet, neighbour: ShortId) -> None:
        """A packet whose next hop is a path of the sleeve."""

    def decrypt(self, packet: Packet) -> None:
        """A packet for this host that is encrypted end to end."""


class Kernel:
    """The data path of one machine.

    ``tables`` and the WireGuard peers stay when a daemon exits. ``tap``, the TAP device through which the
    kernel passes frames to the daemon, is None without a daemon.
    """

    def __init__(self, addresses: tuple[str, ...], network: Network) -> None:
        self.addresses = addresses
        self.tables = Tables()
        self.alive = True
        self.tap: Tap | None = None
        self.wireguard = SimulatedWireguard(addresses, network.internet, self.arrived)
        self._network = network
        self.senders: dict[str, float] = {}
        """The addresses from which the firewall accepts tunnelled frames, and until when."""
        self._partners: set[ShortId] = set()
        """The hosts with which containers have exchanged pings since the last ``take_traffic``."""
        self._pings: Counter[ShortId] = Counter()
        """By host, the pings that were sent and received since it was last reported as bulk traffic."""
        self.ping_replies: Counter[ShortId] = Counter()  # by the host that replied
        network.add_kernel(self)

    def clear(self) -> None:
        """Remove all that daemons have configured."""
        self.tables, self.senders = Tables(), {}
        self.wireguard.endpoints.clear()
        self.wireguard.relay_tables = RelayTables()
        self._partners.clear()
        self._pings.clear()

    def use_tables(self, tables: Tables) -> None:
        """Accept frames from the tables' VXLAN hops, and from former hops for ``SENDER_GRACE`` longer."""
        self.tables = tables
        leaving_at = self._network.clock.mono + SENDER_GRACE
        # All senders get the deadline. The loop then lifts it for those that are still hops.
        self.senders = {address: min(until, leaving_at) for address, until in self.senders.items()}
        for hop in (*tables.direct.values(), *tables.routes.values()):
            if hop.transport is TransportKind.VXLAN:
                self.senders[hop.remote_ip] = math.inf

    def expire_senders(self) -> None:
        """Stop accepting frames from former neighbours whose ``SENDER_GRACE`` is over."""
        now = self._network.clock.mono
        if min(self.senders.values(), default=math.inf) <= now:
            self.senders = {address: until for address, until in self.senders.items() if until > now}
            self.wireguard.forget_others(self.senders)

    def take_traffic(self) -> TrafficReport | None:
        """The hosts that had traffic since the last call; None if there are none. Imitates ``PathUse``."""
        bulk = frozenset(peer for peer, pings in self._pings.items() if pings >= _BULK_PINGS)
        for peer in bulk:
            del self._pings[peer]
        partners, self._partners = frozenset(self._partners), set()
        return TrafficReport(partners, bulk) if partners or bulk else None

    def ping(self, target: ShortId, payload: bytes = _PING) -> None:
        """A container pings a container on another host."""
        if self.tables.self_id is not None and target in self.tables.routes:
            self._partners.add(target)
            frame = ControlFrame(
                target, self.tables.self_id, CONTAINER_ETHERTYPE, payload, delivery=Delivery.ROUTED
            )
            self._forward(Packet(frame))

    def send(self, data: bytes) -> None:
        """The daemon has written this to the TAP device."""
        try:
            frame = decode(data)
        except BadMessage:
            return
        self._forward(Packet(frame))

    def destination_of(self, target: str) -> str | None:
        """The underlay address at which a VXLAN packet to this address would arrive now."""
        source = own_address(self.addresses, target)
        if source is None:
            return None
        destination = self._network.internet.locate(source, target)
        return destination if self._network.tunnels_pass(source, destination) else None

    def accepts(self, source: ShortId, neighbour: HopId) -> bool:
        """Whether the broadcasts that the host ``source`` has sent are accepted from this neighbour now."""
        return self.tables.accepts(source, neighbour, self._network.clock.mono)

    def arrived(self, packet: Packet, source: str) -> None:
        """A packet arrived from the neighbour with this address, or ``BY_SLEEVE``."""
        if not self.alive or (source != BY_SLEEVE and source not in self.senders):
            return
        frame = packet.frame
        if frame.dst != self.tables.self_id:  # relay it; ``hops`` is how many more relays it may pass
            if frame.delivery is Delivery.ROUTED and packet.hops:
                self._forward(Packet(frame, packet.hops - 1, packet.secret))
        elif packet.secret is not None:  # encrypted end to end, and only the daemon has the key
            if self.tap is not None:
                self.tap.decrypt(packet)
        elif packet.is_from_container:
            self._partners.add(frame.src)
            self._pings[frame.src] += 1
            if frame.payload == _PING:
                self.ping(frame.src, _PONG)
            else:
                self.ping_replies[frame.src] += 1
        elif frame.ethertype == ECHO_ETHERTYPE and _is_request(frame.payload):
            has_passed_a_relay = packet.hops < HOPS  # it counts down from ``HOPS``
            self._answer(frame, source, may_use_routes=has_passed_a_relay or source == BY_SLEEVE)
        elif self.tap is not None:  # a control frame: the daemon also learns which neighbour sent it
            sender = self._in_tables(source)
            arrived = ControlFrame(
                frame.dst,
                frame.src,
                frame.ethertype,
                frame.payload,
                remote_ip=sender,
                delivery=frame.delivery,
            )
            self.tap.frame(arrived.encode())

    def _answer(self, request: ControlFrame, source: str, may_use_routes: bool) -> None:
        """Reply to an echo, as ``answer_echo`` in ``host/bpf/control.h`` does.

        The reply goes directly if the echo came from its sender's own address. Otherwise it follows the
        routes if it ``may_use_routes``, or is not sent.
        """
        magic, _ = _ECHO_HEAD.unpack_from(request.payload)
        payload = _ECHO_HEAD.pack(magic, _ANSWER) + request.payload[_ECHO_HEAD.size :]
        own_id = ShortId(self.tables.self_id or 0)
        hop = self.tables.direct.get(request.src)
        direct = hop is not None and hop.remote_ip == source
        if direct or may_use_routes:
            delivery = Delivery.DIRECT if direct else Delivery.ROUTED
            reply = ControlFrame(
                dst=request.src, src=own_id, ethertype=request.ethertype, payload=payload, delivery=delivery
            )
            self._forward(Packet(reply))

    def _forward(self, packet: Packet) -> None:
        table = self.tables.routes if packet.frame.delivery is Delivery.ROUTED else self.tables.direct
        if (hop := table.get(packet.frame.dst)) is not None:
            if packet.is_from_container:
                self._pings[packet.frame.dst] += 1
            self._send(hop, packet)

    def _send(self, hop: Hop, packet: Packet) -> None:
        if hop.transport is TransportKind.SLEEVE:
            if self.tap is not None and hop.peer is not None:
                self.tap.send_by_sleeve(packet, hop.peer)
        elif is_inside(hop.remote_ip):
            self.wireguard.send(hop.remote_ip, packet)
        elif (source := own_address(self.addresses, hop.remote_ip)) is not None:
            self._network.send_frame(source, hop.remote_ip, packet)

    def _in_tables(self, source: str) -> str:
        """Convert a sender's address to its form in the eBPF maps.

        The maps hold only IPv4 addresses, so an IPv6 neighbour has a made-up one (``stand_in``). An unknown
        IPv6 sender gets "0.0.0.1", which matches no neighbour.
        """
        if not is_ipv6(source):
            return source
        peers = (peer for peer, hop in self.tables.direct.items() if hop.remote_ip == source)
        return next(map(stand_in, peers), "0.0.0.1")


def _is_request(payload: bytes) -> bool:
    return len(payload) >= _ECHO_HEAD.size and _ECHO_HEAD.unpack_from(payload)[1] == _ASK
