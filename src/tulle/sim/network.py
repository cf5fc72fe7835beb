"""The simulated underlay: TCP streams and frames between hosts.

A stream keeps its order and loses nothing. While its path is interrupted, its data waits, as TCP retransmits
it. The contents of streams and frames do not matter here.

Each connection has two ``End`` objects. ``dial`` creates them (``_send_syn``, ``_syn_arrives``). ``send``
schedules ``_deliver`` at the other end, which queues the data in that end's ``inbox`` while the path is
interrupted. When paths change, ``retransmit`` flushes the inboxes, and ``watch`` imitates TCP keep-alive: an
end that stays unreachable warns its host, and then times out. A *severed* connection was forgotten by a NAT
router, and never works again. ``end.peer`` is the other end of the same connection.

A ``Host`` owns streams. Its machine's *kernel* receives frames, and stays when the host is removed. An
address behind NAT has the suffix ``@SITE``, because sites may use the same private subnet. Hosts never see
that suffix: ``internet.locate`` adds it to the addresses that they dial, and ``without_site`` removes it.
"""

from collections import Counter
from collections.abc import Iterable, Set
from hashlib import blake2b
from random import Random
from struct import Struct
from zlib import crc32

from tulle.mesh.tcp_options import DEAD_AFTER, KEEP_ALIVE, MSS, UNACKNOWLEDGED_AFTER
from tulle.mesh.views import DialFailure
from tulle.sim.clock import Clock
from tulle.sim.connection_ends import Address, End, FrameReceiver, Host, own_address, without_site
from tulle.sim.internet import Internet
from tulle.sim.packets import ETHERNET_HEADER, TCP_HEADERS, VXLAN_HEADERS, Packet
from tulle.sim.paths import Paths, Quality

DIAL_SECONDS = 5.0
"""Seconds until a connection attempt times out."""
SYN_TIMES = (0.0, 1.0, 3.0)
"""When the kernel sends the first packet of a connection, in seconds after the attempt began."""

_SEGMENT_PAYLOAD = MSS - 12
"""Bytes of data in a TCP segment; the timestamp option takes 12 bytes."""

WINDOW = 256 * 1024
"""Limit for the bytes of one stream that are in flight; then its sender has to wait."""

_HASHED_ARRIVAL = Struct(">dII")  # for ``Network.trace``: the time, the receiver, and the CRC of the data

MAX_RETRANSMISSION_DELAY = 8.0
"""Maximum seconds between the end of an interruption and the next retransmission."""


class Network:
    """Carries streams and frames between the hosts, with the delays and faults of ``paths``.

    ``rng`` randomizes TCP's timers. Without it, waiting data is retransmitted immediately, and connections
    never time out.
    """

    def __init__(self, quality: Quality | None = None, rng: Random | None = None) -> None:
        self.clock = Clock()
        self._rng = rng
        self.paths = Paths(quality or Quality(), rng or Random(0))
        self.trace = blake2b(digest_size=16)
        """A hash of all arrivals with their times, in order."""
        self.internet = Internet(self.clock, self.paths, self.trace)
        self.bytes_sent: Counter[str] = Counter()
        self.writes = 0
        """How often hosts have written to streams."""
        self._hosts: dict[str, Host] = {}  # the receivers of streams, by address
        self._kernels: dict[str, FrameReceiver] = {}  # the receivers of frames; ``remove`` leaves them
        self._ends: dict[int, End] = {}  # by ``End.connection``: each end has its own number
        self._interrupted: dict[int, End] = {}  # the ends with data in their ``inbox``
        self._last_connection = 0

    @property
    def total_bytes(self) -> int:
        """Bytes that all hosts have written to streams."""
        return self.bytes_sent.total()

    def count_keep_alives(self, seconds: float) -> None:
        """Add the keep-alive packets of this many seconds to the traffic statistics; they are not simulated.

        Each open end of a connection sends one every ``KEEP_ALIVE`` seconds.
        """
        for end in self._ends.values():
            self.internet.overhead.add(end.ip, seconds / KEEP_ALIVE, TCP_HEADERS)

    # -- hosts

    def add(self, host: Host) -> None:
        self._hosts |= dict.fromkeys(host.addresses, host)

    def remove(self, ip: str, silently: bool = False) -> None:
        """Remove a host. Its connections are reset, or with ``silently`` just stop."""
        host = self._hosts[ip]
        self._hosts = {address: other for address, other in self._hosts.items() if other is not host}
        for end in [end for end in self._ends.values() if end.host is host]:
            if not silently:
                self.close(end.connection)
            self._drop(end)

    def readdress(self, old: str, new: str) -> None:
        """A host changes an address. Nothing responds at the old address, and its connections just stop."""
        self._kernels[new] = self._kernels.pop(old)
        if old in self._hosts:
            self._hosts[new] = self._hosts[old]  # the old entry stays, so that dials from it can time out
        for end in self._ends.values():
            if end.ip == old and end.peer is not None:
                end.severed = end.peer.severed = True
        self.internet.readdress_host(old, new)
        self.paths.readdress(old, new)

    def listens(self, ip: str) -> bool:
        """Whether there is a host at this address."""
        return ip in self._hosts

    # -- paths

    def reset_between(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Reset every connection between these hosts, like a firewall."""
        broken = {frozenset(pair) for pair in pairs}
        for end in list(self._ends.values()):
            if end.open and end.peer is not None and frozenset((end.ip, end.peer.ip)) in broken:
                self._drop(end)
                end.host.closed(end.connection, "connection reset")

    def sever_translated(self, inside: Set[str]) -> None:
        """The NAT router of the hosts ``inside`` forgets their connections, and tells neither end."""
        for end in self._ends.values():
            if end.peer is not None and (end.ip in inside) != (end.peer.ip in inside):
                end.severed = end.peer.severed = True

    def heal(self) -> None:
        """Restore all paths, and deliver what waited."""
        self.paths.heal()
        self.retransmit()

    def retransmit(self) -> None:
        """Paths work again: waiting data is retransmitted, for each stream at another moment."""
        for end in list(self._interrupted.values()):
            if self._rng is None:
                self._flush(end)
            elif self._path_works(end):
                waited = self.clock.mono - end.cut_at  # TCP's backoff grows with the interruption
                pause = min(waited, MAX_RETRANSMISSION_DELAY)
                self.clock.call_after(pause * self._rng.random(), self._flush, end)

    def watch(self) -> None:
        """Paths or machines have changed: start or stop the timeouts of connections."""
        if self._rng is None:
            return
        for end in self._ends.values():
            if self._other_machine_responds(end):
                end.unreachable_since = None
            elif end.unreachable_since is None:
                end.unreachable_since = self.clock.mono
                idle_for = KEEP_ALIVE * self._rng.random()  # the last packet came this long before the cut
                since = end.unreachable_since  # the timers do nothing if it has changed by then
                self.clock.call_after(DEAD_AFTER - idle_for, self._time_out, end, since)
                self.clock.call_after(UNACKNOWLEDGED_AFTER - idle_for, self._warn_unacknowledged, end, since)
            self._reset_stale(end)

    def _other_machine_responds(self, end: End) -> bool:
        """Whether the path works in both directions, and the other machine is on."""
        peer = end.peer
        if peer is None:
            return True
        kernel = self._kernels.get(peer.ip)
        up = kernel.alive if kernel is not None else self.listens(peer.ip)
        return up and self._path_works(end)

    def _warn_unacknowledged(self, end: End, since: float) -> None:
        if end.open and end.unreachable_since == since:
            self.clock.call_after(1, self._warn_unacknowledged, end, since)
            end.host.unacknowledged(end.connection)

    def _time_out(self, end: End, since: float) -> None:
        if end.open and end.unreachable_since == since:
            self._drop(end)
            end.host.closed(end.connection, "connection timed out")

    def _reset_stale(self, end: End) -> None:
        """Reset a connection that the other machine no longer knows, at the next keep-alive packet."""
        peer = end.peer
        is_stale = peer is not None and not peer.open
        will_be_told = end.ended  # a FIN or a reset is in flight already
        if self._rng and is_stale and not will_be_told and end.unreachable_since is None:
            end.ended = True
            # The empty data is our keep-alive packet, which arrives at ``peer``.
            self.clock.call_after(KEEP_ALIVE * self._rng.random(), self._answer_with_reset, peer, b"")

    # -- streams

    def dial(self, host: Host, target: Address) -> None:
        ip = own_address(host.addresses, target[0])
        if ip is None:
            self.clock.call_after(0, self._report_failed, host, target, "network is unreachable")
        else:
            self._send_syn(host, ip, target, 0)

    def _send_syn(self, host: Host, ip: str, target: Address, attempt: int) -> None:
        if self._hosts.get(ip) is not host:  # it was removed meanwhile
            return
        self.internet.overhead.add(ip, 1, TCP_HEADERS)
        destination, elapsed = self.internet.locate(ip, target[0]), SYN_TIMES[attempt]
        passes = self.internet.may_dial(ip, destination) and self.paths.streams_pass(ip, destination)
        if passes and self._responds(ip) and self._responds(destination):
            self.clock.call_after(self.paths.delay(ip, destination), self._syn_arrives, host, ip, target)
        elif attempt + 1 < len(SYN_TIMES):
            pause = SYN_TIMES[attempt + 1] - elapsed
            self.clock.call_after(pause, self._send_syn, host, ip, target, attempt + 1)
        else:
            self.clock.call_after(
                DIAL_SECONDS - elapsed, self._report_failed, host, target, "connection timed out"
            )

    def _responds(self, ip: str) -> bool:
        """Whether a machine that is on answers a SYN at this address."""
        kernel = self._kernels.get(ip)
        if kernel is None:  # a NAT router or an unused address, unless no kernels are simulated at all
            return not self._kernels
        return kernel.alive

    def room(self, connection: int) -> bool:
        """Whether this stream accepts more data now."""
        end = self._ends.get(connection)
        # ``unread`` counts the bytes in flight to an end.
        return end is not None and end.open and end.peer is not None and end.peer.unread < WINDOW

    def send(self, connection: int, data: bytes) -> None:
        """Write data to a stream; ignored if it is closed."""
        end = self._ends.get(connection)
        if end is None or not end.open or end.peer is None:
            return
        self.bytes_sent[end.host.addresses[0]] += len(data)
        self.writes += 1
        segments = -(-len(data) // _SEGMENT_PAYLOAD)  # rounded up
        self.internet.overhead.add(end.ip, segments, TCP_HEADERS, len(data))
        self.internet.overhead.add(end.peer.ip, -(-segments // 2), TCP_HEADERS)  # an ACK for every two
        end.peer.unread += len(data)
        self._transmit(end, data)

    def close(self, connection: int) -> None:
        """Close this end; the other end is notified later."""
        end = self._ends.pop(connection, None)
        self._interrupted.pop(connection, None)
        if end is not None and end.open:
            end.open = False
            if end.peer is not None:
                end.peer.ended = True  # a FIN is in flight to it
            self._transmit(end, None)

    def forget(self, connection: int) -> None:
        """Remove this end without notifying the other end, like a firewall or a kernel that drops it."""
        end = self._ends.get(connection)
        if end is not None:
            self._drop(end)

    # -- frames

    def add_kernel(self, kernel: FrameReceiver) -> None:
        """Set the receiver of frames for its addresses."""
        self._kernels |= dict.fromkeys(kernel.addresses, kernel)

    def tunnels_pass(self, source: str, target: str) -> bool:
        """Whether a frame of the kernel's tunnels arrives now. NAT routers do not transport them."""
        return self.internet.direct(source, target) and self.paths.tunnels_pass(source, target)

    def send_frame(self, source: str, target: str, packet: Packet) -> None:
        """Send a frame from one kernel to another; it may be lost, duplicated or delayed."""
        target = self.internet.locate(source, target)
        self.internet.overhead.add_tunnelled(source, packet, VXLAN_HEADERS)
        size = len(packet.frame.payload) + VXLAN_HEADERS - ETHERNET_HEADER
        if not self.paths.fits_tunnel(source, target, size, self.clock.mono):
            return
        for delay in self.paths.frame_delays(source, target):
            self.clock.call_after(delay, self._frame_arrives, source, target, packet)

    # -- arrivals

    def _frame_arrives(self, source: str, target: str, packet: Packet) -> None:
        kernel = self._kernels.get(target)
        if kernel is not None and self.tunnels_pass(source, target):
            self.trace.update(
                _HASHED_ARRIVAL.pack(self.clock.mono, packet.frame.dst, crc32(packet.frame.payload))
            )
            kernel.arrived(packet, without_site(source))

    def _syn_arrives(self, host: Host, ip: str, target: Address) -> None:
        """The first packet of a connection from this address has arrived."""
        if self._hosts.get(ip) is not host:
            return
        destination = self.internet.locate(ip, target[0])
        back = self.paths.delay(destination, ip)
        callee = self._hosts.get(destination)
        self.internet.overhead.add(destination, 1, TCP_HEADERS)
        final_acks = 0 if callee is None else 1  # the third packet of TCP's handshake
        self.internet.overhead.add(ip, final_acks, TCP_HEADERS)
        if callee is None or callee.port != target[1]:
            failure = "connection refused", DialFailure.CLOSED
            self.clock.call_after(back, self._report_failed, host, target, *failure)
            return
        caller_end, callee_end = self._new_end(host, ip), self._new_end(callee, destination)
        caller_end.peer, callee_end.peer = callee_end, caller_end
        caller_end.arrival = self.clock.mono + back  # the SYN-ACK; ``_transmit`` delivers nothing earlier
        source_port = 32768 + (caller_end.connection % 28000)  # in Linux's range of ephemeral ports
        self.clock.call_after(back, self._report_dialled, caller_end, target, (without_site(ip), source_port))
        source_after_nat = self.internet.appears_as(ip, destination)
        is_accepted = callee.accept(callee_end.connection, (source_after_nat, source_port))
        if not is_accepted:
            self.close(callee_end.connection)

    def _new_end(self, host: Host, ip: str) -> End:
        self._last_connection += 1
        end = End(self._last_connection, host, ip)
        self._ends[end.connection] = end
        return end

    def _drop(self, end: End) -> None:
        """Close and remove this end, without notifying its host or the other end."""
        end.open = False
        end.inbox.clear()
        self._ends.pop(end.connection, None)
        self._interrupted.pop(end.connection, None)

    def _report_dialled(self, end: End, target: Address, local: Address) -> None:
        if end.open and self._hosts.get(end.ip) is end.host:
            end.host.dialled(end.connection, target, local)

    def _report_failed(
        self, host: Host, target: Address, reason: str, failure: DialFailure = DialFailure.SILENT
    ) -> None:
        if self._hosts.get(host.addresses[0]) is host:
            host.dial_failed(target, reason, failure)

    def _transmit(self, end: End, data: bytes | None) -> None:
        """Schedule the arrival of data (None: a FIN) at the other end."""
        peer = end.peer
        assert peer is not None
        due = self.clock.mono + self.paths.delay(end.ip, peer.ip)
        peer.arrival = max(due, peer.arrival)  # never before earlier data
        self.clock.call_at(peer.arrival, self._deliver, peer, data)

    def _path_works(self, end: End) -> bool:
        """Whether the path works in both directions."""
        assert end.peer is not None
        return not end.severed and self.paths.streams_pass(end.peer.ip, end.ip)

    def _deliver(self, end: End, data: bytes | None) -> None:
        """Deliver data (None: the end of the stream), or queue it while the path is interrupted."""
        if not end.open:
            self._answer_with_reset(end, data)
        elif end.inbox or not self._passes_towards(end):
            if not end.inbox:
                end.cut_at = self.clock.mono
                self._interrupted[end.connection] = end
            end.inbox.append(data)
        else:
            self._deliver_now(end, data)

    def _passes_towards(self, end: End) -> bool:
        """Whether the path works from the other end to this end; the reverse direction may be broken."""
        assert end.peer is not None
        return not end.severed and self.paths.segments_pass(end.peer.ip, end.ip)

    def _flush(self, end: End) -> None:
        if not end.open or not end.inbox or not self._passes_towards(end):
            return
        waiting, end.inbox = end.inbox, []
        self._interrupted.pop(end.connection, None)
        for data in waiting:
            if end.open:
                self._deliver_now(end, data)

    def _deliver_now(self, end: End, data: bytes | None) -> None:
        if data is None:
            self._drop(end)
            end.host.closed(end.connection, "connection closed by the peer")
            return
        end.unread -= len(data)
        self.trace.update(_HASHED_ARRIVAL.pack(self.clock.mono, end.connection, crc32(data)))
        was_full = end.unread + len(data) >= WINDOW
        has_room_again = was_full and end.unread < WINDOW
        end.host.received(end.connection, data)
        peer = end.peer
        if has_room_again and peer is not None and peer.open:
            peer.host.writable(peer.connection)

    def _answer_with_reset(self, end: End, data: bytes | None) -> None:
        """Reply with a reset to data that has arrived at the closed ``end``, if its machine is on."""
        peer = end.peer
        if data is None or peer is None or not peer.open or not self.listens(end.ip):
            return
        if self._path_works(end):
            self._drop(peer)
            peer.host.closed(peer.connection, "connection reset by the peer")
