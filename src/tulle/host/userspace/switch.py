"""A learning switch in user space: forwards frames between the bridge and other hosts.

It follows the same rules as the eBPF program (``host/bpf/tulle.bpf.c``) and uses its headers, so it works
with the sleeve and with other hosts. It does no I/O: ``BridgeTap`` passes in each frame, and sends the frames
that are returned.

A frame here begins with ``PREFIX`` bytes of headers. The *vnet header* is for offloads. The *tap header* has
the short ids of the destination host, the source host and a neighbour (``via``): the previous hop of an
arriving frame, and the next hop of a leaving frame. Then comes the Ethernet frame, the *body*, with the
destination MAC in its bytes 0 to 5, the source MAC in 6 to 11, and the EtherType in 12 and 13.

Unicast follows ``tables.routes``. All multicast, and unicast to an unknown MAC address, is flooded to all
hosts along the broadcast tree of its source host: this host accepts it only from its parent in that tree, and
copies it to its children. Frames of isolated networks need eBPF, so they never pass to or from the bridge.
"""

import time
from collections import Counter as Counts  # ``Counter`` is the enum of the eBPF program's counters
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

import msgspec

from tulle.datapath.tables import Hop, ShortId, Tables, TransportKind
from tulle.datapath.tap_frame import DATA
from tulle.host.bpf.layout import Counter, PeerUse, Traffic
from tulle.host.maps.traffic import Pair, PairTraffic
from tulle.host.sleeve.vnet_header import ETHERNET, HOPS, PREFIX, TAP_HEADER, VNET
from tulle.networks.mac_address import PREFIX as NETWORK_MAC_PREFIX

MOVE_PAUSE = 1.0
"""Seconds in which a MAC address cannot move between this host and another one. This stops loops if a user
connects the bridges of two hosts."""
LOCAL_MAC_TIME = 600.0
"""Seconds without frames after which a local MAC address is unknown."""
MAX_MACS = 65536
MAX_PAIRS = 8192
"""How many pairs of MAC addresses are counted between two calls of ``new_traffic``."""

_IPV4, _ARP, _IPV6 = b"\x08\x00", b"\x08\x06", b"\x86\xdd"
_ADDRESSES = {_IPV4: (26, 30), _ARP: (28, 38)}
"""The offsets of the sender's and the receiver's IPv4 address in the body, by EtherType."""
_LINK_CONTROL = b"\x01\x80\xc2\x00\x00"  # 01:80:c2:00:00:0x, such as STP, which bridges do not forward
_ICMP6, _ROUTER_ADVERT, _REDIRECT6 = 58, 134, 137
_ICMP, _REDIRECT4 = 1, 5
_MULTICAST_BIT = 1  # in the first byte of a MAC address
_HEADER_AT = VNET.size  # the offset of the tap header
_TAP_ETHERTYPE = 0x0800  # the last field of that header, whatever the body's EtherType is
_IPV4_PROTOCOL_AT, _IPV6_NEXT_HEADER_AT, _IPV6_PAYLOAD_AT = ETHERNET + 9, ETHERNET + 6, ETHERNET + 40

Copy = Callable[[memoryview | bytes], memoryview]
"""Copies a frame to a buffer that the sleeve may overwrite."""


class _MacEntry(NamedTuple):
    """The peer of a MAC address (None: this host), and the time of its last frame."""

    peer: ShortId | None
    seen: float


class _Arrival(msgspec.Struct):
    """The tap header of a frame from the sleeve."""

    hops_left: int
    dst: ShortId  # the destination host
    src: ShortId  # the source host
    via: ShortId  # the neighbour that the frame came from


class Switch:
    """The MAC address table and the counters. ``from_bridge`` and ``from_wire`` decide on each frame."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.tables = Tables()
        self.resolver = b""
        """The DNS server's address. Every host's bridge has it, so ARP for it is kept on this host."""
        self.counters = Counts[Counter]()
        self._clock = clock
        self._macs: dict[bytes, _MacEntry] = {}  # in the order of their last frames
        self._traffic: dict[ShortId, Traffic] = {}  # what local containers have exchanged with each host
        self.peer_use: dict[ShortId, PeerUse] = {}  # the hosts with traffic, and whether it was our unicast
        self._pairs: dict[bytes, PairTraffic] = {}  # the traffic by destination and source MAC address

    def from_bridge(self, frame: memoryview, copy: Copy) -> list[memoryview]:
        """Decide on a frame from the bridge.

        Returns the frames for other hosts, with their tap headers set.
        """
        dst_mac, src_mac = bytes(frame[PREFIX : PREFIX + 6]), bytes(frame[PREFIX + 6 : PREFIX + 12])
        own = self.tables.self_id
        if (reason := self._drop_reason(frame)) is not None:
            return self._drop(reason)
        if own is None or _is_isolated(src_mac):  # None: this host has no short id yet
            return self._drop(Counter.DROP_LOOP)
        is_learned = self._learn(src_mac, peer=None)
        if not is_learned:
            return self._drop(Counter.DROP_LOOP)
        entry = None if dst_mac[0] & _MULTICAST_BIT else self._find(dst_mac)  # multicast is flooded
        if entry is None:
            tree = self.tables.trees.get(own)
            self.counters[Counter.FLOODED] += 1
            return list(self._flood(frame, tree.children if tree else (), own, HOPS, copy))
        if entry.peer is None:  # the destination is on this host
            return self._drop(Counter.DROP_LOCAL)
        self._count_pair(frame)
        return self._send(frame, own, entry.peer, hops_left=HOPS, via=None)

    def from_wire(self, frame: memoryview | bytes, copy: Copy) -> tuple[bool, list[memoryview]]:
        """Decide on a frame from the sleeve.

        Returns whether it must be written to this host's bridge, and the copies to forward to other hosts.
        """
        _kind, hops_left, dst, src, via, _ethertype = TAP_HEADER.unpack_from(frame, _HEADER_AT)
        arrival = _Arrival(hops_left, ShortId(dst), ShortId(src), ShortId(via))
        own, src_mac = self.tables.self_id, bytes(frame[PREFIX + 6 : PREFIX + 12])
        self.counters[Counter.SLEEVE_IN] += 1
        if len(frame) < PREFIX + ETHERNET or src_mac[0] & _MULTICAST_BIT:  # a source cannot be multicast
            return False, self._drop(Counter.DROP_MALFORMED)
        if arrival.src == own:
            return False, self._drop(Counter.DROP_OWN_ID)
        if not any(src_mac):  # only control frames have a source of zeros
            return False, self._drop(Counter.DROP_CONTROL)
        if arrival.dst != own:
            return False, self._relay(frame, arrival, copy)
        reason = self._drop_reason(frame)
        if reason is not None:
            return False, self._drop(reason)
        is_for_bridge, copies = self._deliver(frame, arrival, src_mac, copy)
        return is_for_bridge and not _is_isolated(src_mac), copies

    def places(self) -> dict[bytes, _MacEntry]:
        """A copy of the MAC address table."""
        return dict(self._macs)

    def forget(self, chosen: Callable[[bytes, ShortId | None], bool]) -> int:
        """Remove the MAC addresses for which ``chosen(mac, peer)`` is true; returns their number."""
        gone = [mac for mac, entry in self._macs.items() if chosen(mac, entry.peer)]
        for mac in gone:
            del self._macs[mac]
        return len(gone)

    def move(self, moved: Mapping[ShortId, ShortId]) -> None:
        """Replace the old short ids in the MAC address table by the new ids."""
        for mac, entry in self._macs.items():
            if entry.peer is not None and entry.peer in moved:
                self._macs[mac] = entry._replace(peer=moved[entry.peer])

    def traffic(self, peer: ShortId) -> Traffic:
        return self._traffic.get(peer, Traffic())

    def new_traffic(self) -> dict[Pair, PairTraffic]:
        """The unicast traffic of each pair of MAC addresses since the last call."""
        found, self._pairs = self._pairs, {}
        return {Pair(source=macs[6:], target=macs[:6]): traffic for macs, traffic in found.items()}

    def continue_counters(self, former: Switch) -> None:
        self.counters, self._traffic = former.counters, former._traffic

    # -- inside --------------------------------------------------------------------------------------------

    def _deliver(
        self, frame: memoryview | bytes, arrival: _Arrival, src_mac: bytes, copy: Copy
    ) -> tuple[bool, list[memoryview]]:
        """``from_wire`` for a valid frame that is addressed to this host."""
        dst_mac = bytes(frame[PREFIX : PREFIX + 6])
        is_multicast = bool(dst_mac[0] & _MULTICAST_BIT)
        tree = self.tables.trees.get(arrival.src)
        # Without a tree, the source host itself counts as the parent.
        from_parent = self.tables.accepts(arrival.src, arrival.via, self._clock())
        if is_multicast and not from_parent:
            return False, self._drop(Counter.DROP_NOT_PARENT if tree else Counter.DROP_NO_TREE)
        if not self._learn(src_mac, peer=arrival.src):
            return False, self._drop(Counter.DROP_LOOP)
        self._count(arrival.src, received=len(frame) - PREFIX)
        if not is_multicast:
            self._count_pair(frame)
            self.peer_use[arrival.src] = PeerUse.OWN_UNICAST
        # Only flooded frames are also copied to the children: multicast, and unicast to an unknown address.
        if tree is None or not from_parent:
            return True, []
        is_flooded = is_multicast or self._find(dst_mac) is None
        if not is_flooded:
            return True, []
        if arrival.hops_left <= 1:
            return True, self._drop(Counter.DROP_HOPS) if tree.children else []
        return True, list(self._flood(frame, tree.children, arrival.src, arrival.hops_left - 1, copy))

    def _relay(self, frame: memoryview | bytes, arrival: _Arrival, copy: Copy) -> list[memoryview]:
        if arrival.hops_left <= 1:
            return self._drop(Counter.DROP_HOPS)
        self.counters[Counter.RELAYED] += 1
        return self._send(copy(frame), arrival.src, arrival.dst, arrival.hops_left - 1, arrival.via)

    def _send(
        self, frame: memoryview, src: ShortId, dst: ShortId, hops_left: int, via: ShortId | None
    ) -> list[memoryview]:
        """Address a frame to the next hop towards ``dst``, and return it; an empty list if it is dropped.

        ``via`` is the neighbour that sent a relayed frame. A route back to that neighbour is a loop.
        """
        hop = self.tables.routes.get(dst)
        if hop is None or not _by_sleeve(hop):
            return self._drop(Counter.DROP_NO_ROUTE)
        if hop.peer == via:
            return self._drop(Counter.DROP_LOOP)
        self._write_header(frame, src, dst, hop, hops_left)
        if src == self.tables.self_id:
            self.peer_use[dst] = PeerUse.OWN_UNICAST
        return [frame]

    def _flood(
        self,
        frame: memoryview | bytes,
        children: Collection[tuple[ShortId, Hop]],
        src: ShortId,
        hops_left: int,
        copy: Copy,
    ) -> Iterator[memoryview]:
        for child, hop in children:
            if _by_sleeve(hop):
                copied = copy(frame)
                self._write_header(copied, src, child, hop, hops_left)
                self.counters[Counter.COPIES] += 1
                yield copied

    def _write_header(self, frame: memoryview, src: ShortId, dst: ShortId, hop: Hop, hops_left: int) -> None:
        """Set the tap header of a frame for the neighbour ``hop``, and count the frame."""
        TAP_HEADER.pack_into(frame, _HEADER_AT, DATA, hops_left, dst, src, hop.peer, _TAP_ETHERTYPE)
        self.counters[Counter.SLEEVE_OUT] += 1
        self.peer_use.setdefault(dst, PeerUse.FORWARDED)
        if src == self.tables.self_id:
            self._count(dst, sent=len(frame) - PREFIX)

    def _count(self, peer: ShortId, sent: int = 0, received: int = 0) -> None:
        before = self.traffic(peer)
        self._traffic[peer] = Traffic(
            tx_packets=before.tx_packets + bool(sent),
            tx_bytes=before.tx_bytes + sent,
            rx_packets=before.rx_packets + bool(received),
            rx_bytes=before.rx_bytes + received,
        )

    def _count_pair(self, frame: memoryview | bytes) -> None:
        """Count a frame for its two MAC addresses. The pair keeps the IPv4 addresses of its first frame."""
        macs = bytes(frame[PREFIX : PREFIX + 12])
        if macs in self._pairs or len(self._pairs) < MAX_PAIRS:
            packets, size, src_ip, dst_ip = self._pairs.get(macs) or (0, 0, *_addresses(frame[PREFIX:]))
            self._pairs[macs] = PairTraffic(packets + 1, size + len(frame) - PREFIX, src_ip, dst_ip)

    def _find(self, mac: bytes) -> _MacEntry | None:
        """The entry of a MAC address; None if it is unknown, or is local and has been silent for too long."""
        entry = self._macs.get(mac)
        silent = entry is not None and entry.peer is None and self._clock() - entry.seen >= LOCAL_MAC_TIME
        return None if silent else entry

    def _learn(self, mac: bytes, peer: ShortId | None) -> bool:
        """Learn the peer of a MAC address (None: this host).

        Returns False, and keeps the old entry, if the address would move between this host and another within
        ``MOVE_PAUSE``.
        """
        entry, now = self._macs.pop(mac, None), self._clock()  # it is inserted again below, as the newest
        moved = entry is not None and entry.peer != peer
        if entry is not None and moved:
            involves_this_host = entry.peer is None or peer is None
            if involves_this_host and now - entry.seen <= MOVE_PAUSE:
                self._macs[mac] = entry
                return False
        if len(self._macs) >= MAX_MACS:
            del self._macs[next(iter(self._macs))]  # the entry without frames for the longest time
        if entry is None or moved:
            self.counters[Counter.LEARNED] += 1
        self._macs[mac] = _MacEntry(peer, now)
        return True

    def _drop_reason(self, frame: memoryview | bytes) -> Counter | None:
        """Why a frame must not be exchanged between hosts; None if it may."""
        body = frame[PREFIX:]
        kind = bytes(body[12:14])
        if bytes(body[:5]) == _LINK_CONTROL and body[5] < 16:
            return Counter.DROP_LINK_CONTROL
        if kind == _ARP and self.resolver and self.resolver in _addresses(body):
            return Counter.DROP_RESOLVER_ARP
        if _is_routing_message(kind, body):
            return Counter.DROP_ROUTER_ADVERT
        return None

    def _drop(self, why: Counter) -> list[memoryview]:
        """Count a dropped frame. Returns the frames to send for it: none."""
        self.counters[why] += 1
        return []


def _addresses(body: memoryview | bytes) -> tuple[bytes, bytes]:
    """The IPv4 addresses of sender and receiver; zeros if there are none."""
    places = _ADDRESSES.get(bytes(body[12:14]))
    if places is None:
        return bytes(4), bytes(4)
    source, target = (bytes(body[at : at + 4]) for at in places)
    return source, target


def _is_isolated(mac: bytes) -> bool:
    """Whether a MAC address is on an isolated network: the network number after its prefix is not 0."""
    return mac.startswith(NETWORK_MAC_PREFIX) and mac[2:4] != b"\0\0"


def _by_sleeve(hop: Hop) -> bool:
    return hop.transport is TransportKind.SLEEVE and hop.peer is not None


def _is_routing_message(kind: bytes, body: memoryview | bytes) -> bool:
    """Whether this is a router advertisement or redirect. Each host is the router of its own containers."""
    if kind == _IPV6 and len(body) > _IPV6_PAYLOAD_AT:
        return body[_IPV6_NEXT_HEADER_AT] == _ICMP6 and body[_IPV6_PAYLOAD_AT] in (_ROUTER_ADVERT, _REDIRECT6)
    if kind == _IPV4 and len(body) > ETHERNET + 20 and body[_IPV4_PROTOCOL_AT] == _ICMP:
        type_at = ETHERNET + (body[ETHERNET] & 0x0F) * 4  # after the IP header, whose length is in words
        return len(body) > type_at and body[type_at] == _REDIRECT4
    return False
