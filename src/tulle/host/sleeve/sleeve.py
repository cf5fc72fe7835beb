"""The packet loop of the sleeve: one UDP socket and one TAP device for all neighbours.

The *pure part* (``datapath.sleeve``) decides which paths exist. This module executes its commands, and moves
the frames. It runs in the event loop in which it is started.

Outbound, each frame from the TAP device has a header with the short ids of its destination (``dst``) and of
the next hop (``via``). ``_send_frames`` gives the frame to that hop's path. If the hop is only a relay, the
frame is first encrypted end to end, and the result comes back through ``forward``. Paths collect small frames
until ``_flush``.

Inbound, ``receive`` reads the socket through ``ReceiveLoop``, which calls ``take`` or ``take_one``. A
datagram's first bytes identify its path, whatever its source address is. Datagrams of unknown paths are
dropped and counted. The path decrypts the datagram and calls ``deliver``, and ``release_buffers`` writes the
frames to the TAP device.

A ``Batch`` has the datagrams of one read. A ``Unit`` is encrypted as a whole and may span several datagrams,
and a ``Run`` is consecutive datagrams of one unit.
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
_FRAME = int(Kind.FRAME)
_MAX_RELAYED = 4096
"""Limit for the pairs of hosts that ``relayed`` reports."""
_NO_COUNT = PathCounters(0, 0, 0, 0)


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
        self._dropped_by_closed_paths = 0
        self._clock = clock
        self._pm_qos = pm_qos
        self._was_frame = False  # the current ``receive`` has read a frame, not only a daemon's message
        self._daemon_has_work = False  # what ``receive`` will return
        self._buffers = SealBuffers()
        self._receive_loop = ReceiveLoop(self.socket, self)
        self.socket.accept_only(())  # the socket's filter admits only the prefixes of open paths
        self._tap: Tap | None = None
        self._weave = WeaveFormat()
        self._report: Callable[[ReceivedMessage | SendRefused], None] | None = None
        self._paths: dict[PathId, Path] = {}
        self._native: dict[int, Native] = {}
        """The paths to tulle peers, by the index in their datagrams."""
        self._neighbour_of: dict[PathId, ShortId] = {}
        self._by_neighbour: dict[int, Path] = {}
        """The path that carries each neighbour's frames, by short id."""
        self._unflushed: set[Path] = set()  # the paths that have collected frames
        self._relayed: set[tuple[int, int]] = set()  # short ids of source and destination
        self._deliverable: list[bytes | memoryview] = []
        """Received frames that ``release_buffers`` will write to the TAP device."""
        self.names: Mapping[ShortId, PeerName] = {}
        self._short_ids: dict[PeerName, ShortId] = {}
        self.end_to_end = EndToEndEncryption(self, clock)
        self._handlers: dict[type, Callable[..., None]] = {
            OpenPath: self._open,
            ClosePath: self._close,
            UsePath: self._set_target,
            SendMessage: self._send,
            SetPeerNames: self._set_short_ids,
            EncryptEndToEnd: self.end_to_end.set_keys,
        }
        self._counts: dict[PathId, PathCounters] = {}
        """The counters at the last ``changed_counts``."""
        self._end_reading: Callable[[], None] | None = None

    def start(self, tap: Tap, report: Callable[[ReceivedMessage | SendRefused], None]) -> None:
        """Start to transport frames in the running event loop, and to report events to the pure part."""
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
        found = self._paths.get(path)
        return found.count() if found is not None else _NO_COUNT

    def changed_counts(self) -> dict[PathId, PathCounters]:
        """The counters of all paths that have changed since the last call."""
        counts = {path: found.count() for path, found in self._paths.items()}
        changed = {path: count for path, count in counts.items() if count != self._counts.get(path)}
        self._counts = counts
        return changed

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
        dropped = self._dropped_by_closed_paths + sum(path.count().dropped for path in self._paths.values())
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
        for path in list(self._paths):
            self._close(ClosePath(path))
        self.socket.close()

    # PathOutputs

    def deliver(self, frames: Sequence[memoryview], peer: PeerName) -> None:
        """Like ``deliver_here``, but first decrypt the frames that were encrypted end to end for us."""
        if not self.end_to_end.active:
            self.deliver_here(frames, peer)
            return
        for frame in frames:
            if frame[_MAC] == relayed_datagrams.MAC and self.end_to_end.is_ours(frame):
                self.end_to_end.take(frame)
            else:
                self.deliver_here((frame,), peer)

    def deliver_here(self, frames: Sequence[memoryview], peer: PeerName) -> None:
        """Queue frames from the neighbour ``peer`` for the TAP device; ``release_buffers`` writes them."""
        via = self._short_ids.get(peer)
        valid = [] if via is None else vnet_header.set_last_hop(frames, via)
        self.undelivered += len(frames) - len(valid)
        self._deliverable += valid

    def deliver_plain(self, frame: bytes, dst: PeerName, src: PeerName, peer: PeerName) -> bool:
        """Like ``deliver``, for a frame without a TAP header, as Weave Net peers send it.

        Returns False, and drops the frame, if one of the three peers has no short id.
        """
        ids = self._short_ids
        to, origin, via = ids.get(dst), ids.get(src), ids.get(peer)
        if to is None or origin is None or via is None:
            self.undelivered += 1
            return False
        prefix = vnet_header.plain_prefix(to, origin, via)
        if self.end_to_end.active and frame.startswith(relayed_datagrams.MAC):
            self.deliver((memoryview(bytearray(prefix + frame)),), peer)
            return True
        self._deliverable.append(prefix + frame)
        return True

    def report(self, report: ReceivedMessage | SendRefused) -> None:
        if self._report is not None:
            self._daemon_has_work = True
            self._report(report)

    # Frames out

    def _send_frames(self, frames: list[memoryview]) -> None:
        end_to_end = self.end_to_end
        if len(frames) == 1 and len(frames[0]) <= SMALL and self._send_single(frames[0]):
            return
        for frame in frames:
            _, dst, src, via = ROUTE.unpack_from(frame)
            if via != dst and self._send_relayed(frame, src, dst):
                continue
            path = self._by_neighbour.get(via)
            if path is not None:
                self._unflushed.add(path)
                path.frame(frame)
            elif frame[_MAC] == relayed_datagrams.MAC and end_to_end.is_ours(frame):
                end_to_end.take(frame)  # the kernel has received it, but only the daemon can decrypt it
            else:
                self.undelivered += 1
        self._flush()

    def _send_single(self, frame: memoryview) -> bool:
        """Send a single small frame immediately. Returns False if there is no path to its next hop."""
        _, dst, src, via = ROUTE.unpack_from(frame)
        path = self._by_neighbour.get(via)
        if path is None:
            return False
        if via == dst or not self._send_relayed(frame, src, dst, alone=True):
            path.alone(frame)  # sends it immediately
        elif self._unflushed:  # the end-to-end headers have made the frame too large for ``alone``
            self._flush()
        return True

    def _send_relayed(self, frame: memoryview, src: int, dst: int, alone: bool = False) -> bool:
        """Record a frame whose next hop is a relay, and encrypt it end to end if necessary.

        Returns False if the caller must still send the frame as it is.
        """
        if len(self._relayed) < _MAX_RELAYED:
            self._relayed.add((src, dst))
        return self.end_to_end.active and self.end_to_end.send(frame, alone)

    def forward(self, frame: memoryview, neighbour: int) -> None:
        """Send a frame that ``end_to_end`` has made to its first relay, the neighbour with this short id."""
        path = self._by_neighbour.get(neighbour)
        if path is None:
            self.undelivered += 1
        elif len(frame) <= SMALL and path not in self._unflushed:
            path.alone(frame)
        else:
            self._unflushed.add(path)
            path.frame(frame)
            self.socket.flush()

    def _flush(self) -> None:
        if self.end_to_end.active:
            self.end_to_end.flush()
        for path in self._unflushed:
            path.flush()
        self._unflushed.clear()
        self.socket.flush()
        if self._deliverable:
            self.release_buffers()

    # Datagrams in

    def receive(self, *, drain: bool = False) -> bool:
        """Read the socket, up to a limit. Returns True if the rest of the daemon may have work now, for
        example after a message or a control frame.

        A tiny datagram after a pause is *lone*, and probably a request. For latency, reading stops there, and
        the container's reply is looked for first. With ``drain``, reading continues afterwards.
        """
        self._daemon_has_work = self._was_frame = False
        is_lone, tap = self._receive_loop.receive(), self._tap
        if tap is not None:
            if not is_lone:
                tap.mark_busy()
            elif tap.read_one():  # a reply may be there already
                self._daemon_has_work = True
        # Frequent lone frames keep the CPUs awake, for latency. That may start a timer in the event loop.
        if is_lone and self._was_frame and self._pm_qos is not None and self._pm_qos.frame_received():
            self._daemon_has_work = True
        if is_lone and (drain or self._daemon_has_work):
            # In a busy event loop, the time between two calls always looks like a pause. Reading only one
            # datagram in each call would let probes queue up until they time out.
            self._receive_loop.drain()
        if self._deliverable:
            self.release_buffers()
        return self._daemon_has_work

    def take(self, batch: Batch, source: UdpAddress) -> None:
        unit = batch.whole()  # the common case: the batch is exactly one unit
        if unit is not None and unit.kind & KIND == _FRAME:
            path = self._native.get(unit.path)
            if path is not None:
                self._handle_frame(path, unit)
                return
        at = 0
        while at < batch.count:
            path = self._native.get(batch.index(at))
            if path is None:
                self._handle_non_native(batch.datagram(at), source)
                at += 1
                continue
            run = batch.run(at)
            path.take(run, source)
            at += run.number

    def take_one(self, datagram: memoryview, source: UdpAddress) -> None:
        if len(datagram) > HEADER.size:
            index, sequence, kind, position, last, padding = HEADER.unpack_from(datagram)
            path = self._native.get(index)
            if path is not None:
                if position or last or kind & KIND != _FRAME:  # a part of a larger unit, or no single frame
                    path.take(Run.alone(datagram), source)
                    return
                header, body = bytes(datagram[: HEADER.size]), datagram[HEADER.size :]
                self._handle_frame(path, Unit(index, sequence, kind, padding, header, body, 1))
                return
        self._handle_non_native(datagram, source)

    def _handle_frame(self, path: Native, unit: Unit) -> None:
        """Handle a unit with one frame, with the lowest latency."""
        frame = path.open(unit)
        if frame is not None:
            self._was_frame = True
            (self.deliver if self.end_to_end.active else self.deliver_here)((frame,), path.peer)

    def _handle_non_native(self, datagram: memoryview, source: UdpAddress) -> None:
        if not self._weave.take(datagram, source):
            self.unknown_datagrams += 1

    def release_buffers(self) -> None:
        """Pass all received frames to the kernel. Their buffers can be reused then."""
        tap = self._tap
        refused = self._deliverable if tap is None else tap.write_all(self._deliverable)
        for frame in refused:
            if tap is None or not self._write_segmented(tap, bytearray(frame)):
                self.undelivered += 1
        self._deliverable.clear()
        self._buffers.opened.clear()
        if self.end_to_end.active:
            self.end_to_end.release_buffers()

    def _write_segmented(self, tap: Tap, frame: bytearray) -> bool:
        """Write a UDP superframe that the kernel has refused as single packets. Returns whether that worked.

        Kernels before 6.2 do not accept UDP superframes (their drivers/net/tun.c lacks ``TUN_F_USO4``).
        """
        if vnet_header.read_vnet(frame).gso != vnet_header.UDP:
            return False
        prefix = vnet_header.without_offload(frame)
        return all(tap.write_data(prefix + packet) for packet in packets(frame))

    # Commands

    def _open(self, command: OpenPath) -> None:
        self._close(ClosePath(command.path))
        known = {path.prefix for path in self._paths.values()}
        if isinstance(command.format, NativePath):
            native = Native(command.path, command.format, self, self._buffers, self._clock)
            self._native[native.index] = self._paths[command.path] = native
        else:
            self._paths[command.path] = self._weave.open(command.path, command.format, self)
        if self._paths[command.path].prefix not in known:  # only a new prefix rewrites the filter
            self.socket.accept_only({path.prefix for path in self._paths.values()})

    def _close(self, command: ClosePath) -> None:
        path = self._paths.pop(command.path, None)
        if path is None:
            return
        self._dropped_by_closed_paths += path.count().dropped
        self._unflushed.discard(path)
        self._set_neighbour(command.path, None)
        if isinstance(path, Native):
            self._native.pop(path.index, None)
        path.close()

    def _set_target(self, command: UsePath) -> None:
        path = self._paths.get(command.path)
        if path is None:
            return
        self._unflushed.discard(path)
        path.set_target(command)
        self._set_neighbour(command.path, command.short_id)

    def _set_neighbour(self, path: PathId, neighbour: ShortId | None) -> None:
        """Set the neighbour of a path. Of several paths to one neighbour, the last one set is used."""
        before = self._neighbour_of.pop(path, None)
        if before is not None and before != neighbour:
            self.end_to_end.path_lost(before)
        if neighbour is not None:
            self._neighbour_of[path] = neighbour
        self._by_neighbour = {neighbour: self._paths[path] for path, neighbour in self._neighbour_of.items()}

    def _send(self, command: SendMessage) -> None:
        path = self._paths.get(command.path)
        if path is not None:
            with self.socket.using_reserve():
                path.message(command)

    def _set_short_ids(self, command: SetPeerNames) -> None:
        self.names = command.names
        self._short_ids = {name: short_id for short_id, name in command.names.items()}
