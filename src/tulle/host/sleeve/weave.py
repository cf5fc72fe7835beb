"""Carries frames between this host and a Weave Net peer, in the packet format of Weave Net's sleeve.

Its datagrams contain ordinary Ethernet frames, so superframes (GSO packets) are split and checksums completed
here. ``datapath.sleeve.weave_fit`` fits frames to the MTU, and ``datapath.sleeve.weave_packet`` has the
format.
"""

import errno
from collections.abc import Callable
from itertools import chain, groupby

from tulle.datapath.sleeve.commands import (
    PathCounters,
    PathId,
    ReceivedMessage,
    SendMessage,
    SendRefused,
    UdpAddress,
    UsePath,
    WeavePath,
)
from tulle.datapath.sleeve.weave_fit import fit
from tulle.datapath.sleeve.weave_packet import (
    ETHERNET_HEADER,
    MAX_FRAME,
    PacketReader,
    PacketWriter,
    WeaveFrame,
    bundles,
    decode_frames,
    encode_frame,
    overhead,
    overlay_mtu,
    sender_of,
)
from tulle.datapath.tables import ShortId
from tulle.errors import BadMessage
from tulle.host.sleeve.paths import PathOutputs
from tulle.host.sleeve.segmentation import packets
from tulle.host.sleeve.vnet_header import read_tap_header
from tulle.host.sockets.path_mtu import path_mtu
from tulle.mesh.peername import PeerName, name_bytes

_NO_ADDRESSES = bytes(ETHERNET_HEADER)
"""An Ethernet header of zeros marks a *message*: a control frame between the two daemons."""

_MAX_MESSAGES = 4
"""Limit for messages in one datagram, because each costs the daemon much time. Weave Net sends only one."""

_MAX_WAITING = 64
"""Frames wait for ``flush``, so that several can share a datagram. Once this many wait, they are sent."""


class WeaveFormat:
    """Passes each datagram in Weave Net's format to the path of its sender, whose peer ID begins it."""

    def __init__(self) -> None:
        self._paths: dict[PeerName, WeaveTraffic] = {}

    def open(self, path: PathId, format: WeavePath, outputs: PathOutputs) -> WeaveTraffic:
        """Open a path. It replaces an older one to the same peer."""
        opened = WeaveTraffic(path, format, outputs, on_close=self._closed)
        self._paths[format.peer] = opened
        return opened

    def take(self, datagram: memoryview, source: UdpAddress) -> bool:
        """Handle a datagram that is not in tulle's format. Returns False if it belongs to no path."""
        data = bytes(datagram)
        try:
            path = self._paths.get(sender_of(data))
        except BadMessage:
            return False
        if path is None:
            return False
        path.take(data, source)
        return True

    def _closed(self, peer: PeerName, path: WeaveTraffic) -> None:
        if self._paths.get(peer) is path:
            del self._paths[peer]


class WeaveTraffic:
    """The path to one Weave Net peer. It implements ``paths.Path``."""

    def __init__(
        self,
        path: PathId,
        format: WeavePath,
        outputs: PathOutputs,
        on_close: Callable[[PeerName, WeaveTraffic], None],
    ) -> None:
        self._path = path
        self._me, self._peer = format.me, format.peer
        self.prefix = name_bytes(format.peer)  # the first bytes of the peer's datagrams
        self._is_encrypted = format.session_key is not None
        self._writer = PacketWriter(format.me, format.session_key, format.dialler)
        self._reader = PacketReader(format.session_key, format.dialler)
        self._outputs = outputs
        self._on_close = on_close
        self._endpoint = UdpAddress("0.0.0.0", 0)
        self._size = self._mtu = 0  # the largest UDP payload that passes, and the overlay's MTU for it
        self._fragments = False  # larger datagrams pass in IP fragments
        self._tentative = False  # larger datagrams may also pass whole, which is being tested
        self._waiting: tuple[list[bytes], list[bytes]] = ([], [])
        """The encoded frames that wait for ``flush``. ``_waiting[True]`` are sent with the IP flag DF (don't
        fragment), and ``_waiting[False]`` without it."""
        self._sent = self._received = self._dropped = 0

    def set_target(self, order: UsePath) -> None:
        self.flush()
        self._endpoint, self._size = order.endpoint, order.size
        self._fragments, self._tentative = order.fragments, order.tentative
        self._mtu = overlay_mtu(order.size, self._is_encrypted)

    def message(self, order: SendMessage) -> None:
        """Send a message. If the kernel refuses it because of its size, report the kernel's path MTU."""
        frame = encode_frame(WeaveFrame(self._me, self._peer, order.message))
        datagram = self._writer.write(frame, order.df)
        self._sent += 1
        problem = self._outputs.socket.send((datagram,), order.endpoint, order.df)
        if problem == errno.EMSGSIZE and order.df:
            mtu = path_mtu(order.endpoint.ip)
            if mtu is not None:
                self._outputs.report(SendRefused(self._path, mtu))

    def frame(self, frame: memoryview) -> None:
        """See ``paths.Path``. Frames from or to unknown peers are dropped."""
        header = read_tap_header(frame)
        names = self._outputs.names
        src, dst = names.get(ShortId(header.src)), names.get(ShortId(header.dst))
        if src is None or dst is None:
            self._dropped += 1
            return
        for packet in packets(frame):
            fits = self._queue(packet, src, dst)
            if not fits:  # drop the rest of the superframe too
                return

    def alone(self, frame: memoryview) -> None:
        self.frame(frame)
        self.flush()  # immediately, instead of bundling it with later frames

    def flush(self) -> None:
        room = self._size - overhead(self._is_encrypted)
        for df in (True, False):
            frames = self._waiting[df]
            if frames:
                # A bundle is the frames that share one datagram.
                datagrams = [self._writer.pieces(bundle, df) for bundle in bundles(frames, room)]
                frames.clear()
                self._sent += len(datagrams)
                self._send(datagrams, df)

    def count(self) -> PathCounters:
        """See ``paths.Path``. Without encryption datagrams have no numbers, so the loss is unknown."""
        expected = self._reader.expected if self._is_encrypted else self._received
        return PathCounters(self._sent, self._received, expected, self._dropped)

    def close(self) -> None:
        self._on_close(self._peer, self)

    def take(self, datagram: bytes, source: UdpAddress) -> None:
        """Handle a datagram that begins with the ID of this path's peer."""
        try:
            contents = self._reader.read(datagram)
        except BadMessage:
            self._dropped += 1
            return
        self._received += 1
        frames, rest = decode_frames(contents)
        if rest > 0:  # the bytes at the end are not a whole frame
            self._dropped += 1
        # Without encryption, anybody can use the peer's ID, so frames must come from the peer's address.
        trusted = self._is_encrypted or source == self._endpoint
        messages = 0
        for frame in frames:
            is_message = frame.data[:ETHERNET_HEADER] == _NO_ADDRESSES
            if is_message:
                messages += 1
                if (frame.src, frame.dst) == (self._peer, self._me) and messages <= _MAX_MESSAGES:
                    self._outputs.report(ReceivedMessage(self._path, frame.data, source, len(datagram)))
            elif not trusted or len(frame.data) < ETHERNET_HEADER or frame.src == self._me:
                self._dropped += 1
            else:
                self._outputs.deliver_plain(frame.data, dst=frame.dst, src=frame.src, peer=self._peer)

    def _queue(self, packet: bytes, src: PeerName, dst: PeerName) -> bool:
        """Queue a frame if it fits the path. Returns False if it does not."""
        fitted = fit(packet, self._mtu, self._fragments, mac=name_bytes(dst), tentative=self._tentative)
        if fitted.answer is not None:  # an ICMP error for the sender
            self._outputs.deliver_plain(fitted.answer, dst=src, src=dst, peer=self._peer)
        if not fitted.frames or len(packet) > MAX_FRAME:
            self._dropped += 1
            return False
        waiting = self._waiting[fitted.df]
        waiting += [encode_frame(WeaveFrame(src, dst, chunk)) for chunk in fitted.frames]
        if len(waiting) >= _MAX_WAITING:
            self.flush()
        return True

    def _send(self, datagrams: list[tuple[bytes, bytes]], df: bool) -> None:
        """Send datagrams, each a header and a body. With DF, a run of equal lengths is sent with GSO."""
        if not df:
            for datagram in datagrams:
                self._outputs.socket.send(datagram, self._endpoint, df)
            return
        for length, run in groupby(datagrams, lambda pieces: len(pieces[0]) + len(pieces[1])):
            self._outputs.socket.send_alike(b"".join(chain.from_iterable(run)), length, self._endpoint)
