"""The packet loop of the sleeve: one UDP socket and one TAP device for all neighbours.

``datapath.sleeve`` decides which paths exist, without any I/O. This module executes its commands (``do``),
keeps the paths in a ``PathTable``, and moves the frames. It runs in the event loop in which it is started.

Outbound, each frame from the TAP device has a header with the short ids of its destination (``dst``) and of
the next hop (``via``). If they differ, the next hop is a relay, which must not read the frame. So in an
encrypted cluster, ``end_to_end`` wraps the frame in a new one, and calls ``forward`` with the result:

    TAP -> _send_frames ----------------------------------------------> path -> socket
                        -> _offer_to_end_to_end -> end_to_end -> forward -> path -> socket

A path collects the small frames from ``Path.frame`` until ``_flush``. ``Path.alone`` sends immediately.

Inbound, a datagram's first bytes identify its path, whatever its source address is. These bytes are the
path's ``prefix``; in tulle's native format, they are its *index*. Paths to Weave Net peers have Weave Net's
format. Datagrams of unknown paths are dropped and counted. The path decrypts the others:

    socket -> receive -> ReceiveLoop -> take, take_one -> path -> deliver -> release_buffers -> TAP

A ``Batch`` has the datagrams of one read. A ``Unit`` is encrypted as a whole and may span several datagrams,
and a ``Run`` is consecutive datagrams of one unit. Besides frames, paths carry *messages*, which are the
probes of ``datapath.sleeve``.
"""

import time
from collections.abc import Callable, Mapping, Sequence, Set

from tulle.datapath.sleeve.commands import (
    ClosePath,
    NativePath,
    OpenPath,
    PathCounters,
    PathId,
    ReceivedMessage,
    SendMessage,
    SendRefused,
    SetPeerNames,
    SleeveCommand,
    UdpAddress,
    UsePath,
)
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd
from tulle.datapath.tables import ShortId
from tulle.host.sleeve import relayed_datagrams, vnet_header
from tulle.host.sleeve.batch import Batch, Run, Unit
from tulle.host.sleeve.buffers import SealBuffers
from tulle.host.sleeve.datagram_format import HEADER, KIND, Kind
from tulle.host.sleeve.end_to_end import EndToEndEncryption
from tulle.host.sleeve.event_loop import add_reader
from tulle.host.sleeve.native import Native
from tulle.host.sleeve.path_table import PathTable
from tulle.host.sleeve.paths import SMALL, Path
from tulle.host.sleeve.pm_qos import PmQos
from tulle.host.sleeve.receive_loop import ReceiveLoop
from tulle.host.sleeve.segmentation import packets
from tulle.host.sleeve.tap import Tap
from tulle.host.sleeve.udp import UdpSocket
from tulle.host.sleeve.vnet_header import ROUTE
from tulle.host.sleeve.weave import WeaveFormat
from tulle.mesh.peername import PeerName

_MAC = slice(vnet_header.PREFIX, vnet_header.PREFIX + 6)  # a frame's destination MAC address
_END_TO_END_MAC = relayed_datagrams.MAC  # the destination MAC address of frames that ``end_to_end`` has made
_FRAME = int(Kind.FRAME)  # the kind of a unit with exactly one frame
_MAX_RELAYED = 4096
"""Limit for the pairs of hosts that ``relayed`` reports."""


class Sleeve:
    """Implements ``paths.PathOutputs`` and ``end_to_end.EndToEndOutputs``."""

    def __init__(
        self,
        port: int,
        address: str = "",
        clock: Callable[[], float] = time.monotonic,
        pm_qos: PmQos | None = None,
    ) -> None:
        """Open the socket. Raises UserError if the port is in use.

        ``pm_qos`` keeps the CPUs awake for lower latency; with None, they may sleep.
        """
        self.socket = UdpSocket(port, address)
        self.unknown_datagrams = 0
        """Datagrams that belong to no path."""
        self.undelivered = 0
        """Frames that were dropped because they were invalid, had no path, or were refused by the kernel."""
        self._clock = clock
        self._pm_qos = pm_qos
        self._received_frame = False  # the current ``receive`` has read a unit with one frame
        self._daemon_has_work = False  # the current ``receive`` has given the daemon an event or a timer
        self._buffers = SealBuffers()
        self._receive_loop = ReceiveLoop(self.socket, self)
        self.socket.accept_only(())  # the socket's filter admits only the prefixes of open paths
        self._tap: Tap | None = None
        self._weave = WeaveFormat()
        self._report: Callable[[ReceivedMessage | SendRefused], None] | None = None
        self._unflushed: set[Path] = set()  # the paths that have collected frames
        self._relayed: set[tuple[int, int]] = set()  # short ids of source and destination
        self._deliverable: list[bytes | memoryview] = []
        """Received frames that ``release_buffers`` will write to the TAP device."""
        self.names: Mapping[ShortId, PeerName] = {}
        """The peer ID for each short id, which ``end_to_end`` and Weave Net's format read."""
        self._short_ids: dict[PeerName, ShortId] = {}  # the inverse
        self.end_to_end = EndToEndEncryption(self, clock)
        self._paths = PathTable(on_path_lost=self.end_to_end.path_lost)
        self._handlers: dict[type, Callable[..., None]] = {
            OpenPath: self._open,
            ClosePath: self._close,
            UsePath: self._set_target,
            SendMessage: self._send,
            SetPeerNames: self._set_short_ids,
            EncryptEndToEnd: self.end_to_end.set_keys,
        }
        self._end_reading: Callable[[], None] | None = None

    def start(self, tap: Tap, report: Callable[[ReceivedMessage | SendRefused], None]) -> None:
        """Start to transport frames in the running event loop. ``report`` tells ``datapath.sleeve``."""
        self._report = report
        self.use_tap(tap)
        self._end_reading = add_reader(self.socket.fileno(), self.receive)

    def use_tap(self, tap: Tap) -> None:
        self._tap = tap
        tap.on_data(self._send_frames)

    def do(self, command: SleeveCommand) -> None:
        """Execute a command. Commands for paths that are not open are ignored."""
        self._handlers[type(command)](command)

    @property
    def is_encrypted(self) -> bool:
        """Whether other hosts must not read this host's unicast."""
        return self.end_to_end.active

    def count(self, path: PathId) -> PathCounters:
        return self._paths.count(path)

    def changed_counts(self) -> dict[PathId, PathCounters]:
        """The counters of all paths that have changed since the last call."""
        return self._paths.changed_counts()

    def relayed(self) -> Set[tuple[ShortId, ShortId]]:
        """Pairs of hosts that exchanged frames over a relay since the last call, up to a limit."""
        relayed, self._relayed = self._relayed, set()
        return {(ShortId(src), ShortId(dst)) for src, dst in relayed}

    def counters(self) -> dict[str, int]:
        """The counters of dropped traffic.

        - ``sleeve_strangers``: datagrams from unknown senders, and datagrams that the kernel has dropped.
        - ``sleeve_dropped``: datagrams that were forged, repeated, damaged or late.
        - ``sleeve_undelivered``: frames that could not be sent or delivered.
        """
        dropped = self._paths.dropped()
        unknown = self.unknown_datagrams + self.end_to_end.unknown_datagrams
        return {
            "sleeve_strangers": unknown + self.socket.refused,
            "sleeve_dropped": dropped + self.end_to_end.dropped,
            "sleeve_undelivered": self.undelivered + self.end_to_end.without_key,
        }

    def close(self) -> None:
        if self._end_reading is not None:
            self._end_reading()
            self._end_reading = None
        if self._tap is not None:
            self._tap.on_data(None)
        if self._pm_qos is not None:
            self._pm_qos.release()
        for path in list(self._paths.by_id):
            self._close(ClosePath(path))
        self.socket.close()

    # PathOutputs

    def deliver(self, frames: Sequence[memoryview], peer: PeerName) -> None:
        """Like ``deliver_here``, but first decrypt the frames that were encrypted end to end for us."""
        if not self.end_to_end.active:
            self.deliver_here(frames, peer)
            return
        for frame in frames:
            if frame[_MAC] == _END_TO_END_MAC and self.end_to_end.is_ours(frame):
                self.end_to_end.take(frame)
            else:
                self.deliver_here((frame,), peer)

    def deliver_here(self, frames: Sequence[memoryview], peer: PeerName) -> None:
        """Queue frames from the neighbour ``peer`` for the TAP device; ``release_buffers`` writes them.

        Their headers get that neighbour as ``via``. Malformed frames are dropped.
        """
        via = self._short_ids.get(peer)
        valid = [] if via is None else vnet_header.set_last_hop(frames, via)
        self.undelivered += len(frames) - len(valid)
        self._deliverable += valid

    def deliver_plain(self, frame: bytes, dst: PeerName, src: PeerName, peer: PeerName) -> bool:
        """Like ``deliver``, for a frame without a TAP header, as Weave Net peers send it.

        Returns False, and drops the frame, if one of the three peers has no short id.
        """
        ids = self._short_ids
        dst_id, src_id, via = ids.get(dst), ids.get(src), ids.get(peer)
        if dst_id is None or src_id is None or via is None:
            self.undelivered += 1
            return False
        headers = vnet_header.plain_prefix(dst_id, src_id, via)  # what precedes a frame on the TAP device
        if self.end_to_end.active and frame.startswith(_END_TO_END_MAC):
            self.deliver((memoryview(bytearray(headers + frame)),), peer)
            return True
        self._deliverable.append(headers + frame)
        return True

    def report(self, report: ReceivedMessage | SendRefused) -> None:
        if self._report is not None:
            self._daemon_has_work = True
            self._report(report)

    # Frames out

    def _send_frames(self, frames: list[memoryview]) -> None:
        """Send the frames of one read from the TAP device."""
        if len(frames) == 1 and len(frames[0]) <= SMALL:
            was_sent = self._send_single(frames[0])
            if was_sent:
                return
        end_to_end = self.end_to_end
        for frame in frames:
            _, dst, src, via = ROUTE.unpack_from(frame)
            if via != dst:
                was_taken = self._offer_to_end_to_end(frame, src, dst)
                if was_taken:
                    continue
            path = self._paths.by_neighbour.get(via)
            if path is not None:
                self._unflushed.add(path)
                path.frame(frame)
            elif frame[_MAC] == _END_TO_END_MAC and end_to_end.is_ours(frame):
                end_to_end.take(frame)  # inbound: a kernel tunnel has brought it, but only we can decrypt it
            else:
                self.undelivered += 1
        self._flush()

    def _send_single(self, frame: memoryview) -> bool:
        """Send a single small frame immediately. Returns False if there is no path to its next hop."""
        _, dst, src, via = ROUTE.unpack_from(frame)
        path = self._paths.by_neighbour.get(via)
        if path is None:
            return False
        if via != dst:
            was_taken = self._offer_to_end_to_end(frame, src, dst, alone=True)
            if was_taken:
                if self._unflushed:  # the wrapped frame is no longer small, so ``forward`` has queued it
                    self._flush()
                return True
        path.alone(frame)
        return True

    def _offer_to_end_to_end(self, frame: memoryview, src: int, dst: int, alone: bool = False) -> bool:
        """Record a frame whose next hop is a relay, and let ``end_to_end`` encrypt it if necessary.

        Returns True if ``end_to_end`` has taken the frame, and False if the caller must send it as it is.
        """
        if len(self._relayed) < _MAX_RELAYED:
            self._relayed.add((src, dst))
        if not self.end_to_end.active:
            return False
        return self.end_to_end.send(frame, alone)

    def forward(self, frame: memoryview, neighbour: int) -> None:
        """Send a frame that ``end_to_end`` has made to its first relay, the neighbour with this short id."""
        path = self._paths.by_neighbour.get(neighbour)
        if path is None:
            self.undelivered += 1
        elif len(frame) <= SMALL and path not in self._unflushed:
            path.alone(frame)
        else:
            self._unflushed.add(path)
            path.frame(frame)
            self.socket.flush()  # it may still point into the frame, whose buffer ``end_to_end`` reuses

    def _flush(self) -> None:
        """Send all collected frames. Each stage feeds the next: ``end_to_end``, the paths, the socket."""
        if self.end_to_end.active:
            self.end_to_end.flush()
        for path in self._unflushed:
            path.flush()
        self._unflushed.clear()
        self.socket.flush()
        if self._deliverable:  # ``_send_frames`` has decrypted inbound frames
            self.release_buffers()

    # Datagrams in

    def receive(self, *, drain: bool = False) -> bool:
        """Read the socket, up to a limit. Returns True if the rest of the daemon may have work now.

        A *lone* datagram is a tiny one after a pause. It is probably a request, so latency matters:
        ``ReceiveLoop`` delivers it and stops reading, and the container's reply is forwarded first. Further
        datagrams wait for the next call, unless ``drain`` is set or the daemon has work.
        """
        self._daemon_has_work = self._received_frame = False  # ``report`` and ``_handle_frame`` set them
        stopped_at_lone = self._receive_loop.receive()
        tap = self._tap
        if stopped_at_lone:
            # 1. Forward the reply, which may be on the TAP device already.
            if tap is not None:
                was_control_frame = tap.read_one()  # not a container's frame, but one for the daemon
                self._daemon_has_work |= was_control_frame
            # 2. If lone frames are frequent, keep the CPUs awake. A lone message does not justify that.
            if self._received_frame and self._pm_qos is not None:
                has_started_timer = self._pm_qos.frame_received()
                self._daemon_has_work |= has_started_timer
            # 3. While the daemon has work, the time between two calls always looks like a pause. If each
            # call read only one datagram, probes would queue up until they time out.
            if drain or self._daemon_has_work:
                self._receive_loop.drain()
        elif tap is not None:
            tap.mark_busy()  # there is traffic, so the TAP device's next frames are read in a batch too
        if self._deliverable:
            self.release_buffers()
        return self._daemon_has_work

    def take(self, batch: Batch, source: UdpAddress) -> None:
        """Pass each datagram of a batch to its path."""
        unit = batch.whole()  # the common case: the batch is exactly one unit
        if unit is not None and (unit.kind & KIND) == _FRAME:
            path = self._paths.by_index.get(unit.path)
            if path is not None:
                self._handle_frame(path, unit)
                return
        at = 0
        while at < batch.count:
            path = self._paths.by_index.get(batch.index(at))
            if path is None:
                self._handle_non_native(batch.datagram(at), source)
                at += 1
                continue
            run = batch.run(at)
            path.take(run, source)
            at += run.number  # of datagrams

    def take_one(self, datagram: memoryview, source: UdpAddress) -> None:
        """Like ``take``, for a single datagram."""
        if len(datagram) > HEADER.size:
            index, sequence, kind, position, last, padding = HEADER.unpack_from(datagram)
            path = self._paths.by_index.get(index)
            if path is not None:
                is_whole_unit = position == 0 and last == 0  # it is its unit's first and last datagram
                if not is_whole_unit or (kind & KIND) != _FRAME:
                    path.take(Run.alone(datagram), source)
                    return
                header, body = bytes(datagram[: HEADER.size]), datagram[HEADER.size :]
                self._handle_frame(path, Unit(index, sequence, kind, padding, header, body, 1))
                return
        self._handle_non_native(datagram, source)

    def _handle_frame(self, path: Native, unit: Unit) -> None:
        """Handle a unit with one frame, with the lowest latency."""
        frame = path.open(unit)  # decrypts it
        if frame is not None:
            self._received_frame = True
            deliver = self.deliver if self.end_to_end.active else self.deliver_here  # saves a call
            deliver((frame,), path.peer)

    def _handle_non_native(self, datagram: memoryview, source: UdpAddress) -> None:
        is_from_weave_peer = self._weave.take(datagram, source)
        if not is_from_weave_peer:
            self.unknown_datagrams += 1

    def release_buffers(self) -> None:
        """Pass all received frames to the kernel. Their buffers can be reused then."""
        tap = self._tap
        refused = self._deliverable if tap is None else tap.write_all(self._deliverable)
        for frame in refused:
            was_written = tap is not None and self._write_segmented(tap, bytearray(frame))
            if not was_written:
                self.undelivered += 1
        self._deliverable.clear()
        self._buffers.opened.clear()  # the buffer of the decrypted units
        if self.end_to_end.active:
            self.end_to_end.release_buffers()

    def _write_segmented(self, tap: Tap, frame: bytearray) -> bool:
        """Split a refused UDP superframe (a GSO packet), and write its packets. Returns whether that worked.

        Kernels before 6.2 do not accept UDP superframes (their drivers/net/tun.c lacks ``TUN_F_USO4``).
        """
        if vnet_header.read_vnet(frame).gso != vnet_header.UDP:
            return False
        headers = vnet_header.without_offload(frame)
        return all(tap.write_data(headers + packet) for packet in packets(frame))

    # Commands

    def _open(self, command: OpenPath) -> None:
        self._close(ClosePath(command.path))
        known_prefixes = self._paths.prefixes()
        path: Path
        if isinstance(command.format, NativePath):
            path = Native(command.path, command.format, self, self._buffers, self._clock)
        else:
            path = self._weave.open(command.path, command.format, self)
        self._paths.add(command.path, path)
        if path.prefix not in known_prefixes:  # only a new prefix rewrites the socket's filter
            self.socket.accept_only(self._paths.prefixes())

    def _close(self, command: ClosePath) -> None:
        path = self._paths.by_id.get(command.path)
        if path is not None:
            self._unflushed.discard(path)
            self._paths.close(command.path)

    def _set_target(self, command: UsePath) -> None:
        path = self._paths.by_id.get(command.path)
        if path is not None:
            self._unflushed.discard(path)
            path.set_target(command)
            self._paths.set_neighbour(command.path, command.short_id)

    def _send(self, command: SendMessage) -> None:
        path = self._paths.by_id.get(command.path)
        if path is not None:
            with self.socket.using_reserve():  # probes must pass even if frames fill the send buffer
                path.message(command)

    def _set_short_ids(self, command: SetPeerNames) -> None:
        self.names = command.names
        self._short_ids = {name: short_id for short_id, name in command.names.items()}
