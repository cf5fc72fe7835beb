"""The outbound direction of a sleeve path: from frames to datagrams.

A *unit* is what is encrypted as a whole (``datagram_format``). Small frames are coalesced into one unit of
one datagram. A large frame becomes one or more units, each cut into *chunks* that fit into a datagram. The
datagram number is part of the nonce, so it only ever increases.

Large units save CPU time, but one lost datagram loses its whole unit. So ``datapath.sleeve`` sets a *group*:
the number of datagrams that a unit should have at most, or 0 for no limit. A superframe (a GSO packet) that
needs more datagrams is split into smaller superframes, one for each unit.

``frame`` queues a small frame for ``flush``, and passes a large one to ``_send_whole`` (one unit) or to
``_send_split`` (several). ``alone`` is the quick path for a single small frame.
"""

import time
from collections.abc import Callable, Sequence

from tulle.datapath.sleeve.commands import NativePath, SendMessage, UdpAddress, UsePath
from tulle.datapath.sleeve.mtu_search import SAFE
from tulle.host.sleeve.buffers import ALIGN, BUFFER, Layout, SealBuffers
from tulle.host.sleeve.ciphers import TAG, Aead, Seal, SendingKeys, fastest, nonce
from tulle.host.sleeve.datagram_format import EPOCH_SHIFT, HEADER, LENGTH, Kind, headers
from tulle.host.sleeve.segmentation import Superframe
from tulle.host.sleeve.udp import Datagrams

MIN_PAYLOAD_SIZE = 400
"""Bytes of UDP payload that every IPv4 path transports. A superframe needs at most 255 such datagrams."""

_FRAME = int(Kind.FRAME)
_LENGTH = LENGTH.size

_MAX_GROUP = 48
"""Limit for the datagrams of a unit from ``_send_split``. Each adds up to ``ALIGN`` bytes of padding, and the
header has only one byte for the total.
"""

_FAST_DATAGRAMS, _FAST_SECONDS = 700, 0.2
"""A path is fast once it has sent this many datagrams within this many seconds: about 40 Mbit/s."""


class PathSender:
    """The sending half of a path to a tulle peer.

    ``may_be_slow``: use a group of 1 until the path has proved to be fast. A container's TCP gets only one
    acknowledgement for each unit. With larger groups, its slow start would have too few delay samples to stop
    in time, and would fill a slow link's buffer before the sleeve's probes can reduce the group.
    """

    def __init__(
        self,
        path: NativePath,
        socket: Datagrams,
        buffers: SealBuffers,
        clock: Callable[[], float] = time.monotonic,
        seal: Seal | None = None,
        may_be_slow: bool = False,
    ) -> None:
        self._index = path.send_index
        self._socket = socket
        self._buffers = buffers
        self._clock = clock
        self._keys: SendingKeys | None = None
        if path.keys is not None:
            self._keys = SendingKeys(path.keys.send, seal or fastest(), clock())
        self._tag = TAG if self._keys else 0  # bytes of the authentication tag
        self.sent = 0  # number of datagrams sent, and so the number of the next one
        self.small = 0  # how many datagrams with frames were small enough for any path
        self._endpoint = UdpAddress("0.0.0.0", 0)
        self._local = ""  # the source address; "" lets the kernel choose
        self._chunk_size = 0  # the bytes of a unit that fit into one datagram
        self._group = self._allowed_group = 0
        """The group in use, and the group from ``set_target``. They differ while ``_may_be_slow``."""
        self._may_be_slow = may_be_slow
        self._sample_until, self._sample_first = clock(), 0
        """The end of the current measurement of speed, and ``sent`` at its start."""
        self._waiting: list[bytes] = []
        """Small frames for the next datagram, which has ``_room_left`` bytes for more."""
        self._room_left = 0

    def set_target(self, order: UsePath) -> None:
        """Set the destination and the size of datagrams for frames."""
        self.flush()
        self._endpoint, self._local = order.endpoint, order.local
        self._chunk_size = (max(order.size, MIN_PAYLOAD_SIZE) - HEADER.size) // ALIGN * ALIGN
        self._allowed_group = order.group
        self._group = 1 if self._may_be_slow else order.group

    @property
    def max_frame(self) -> int:
        """Bytes of the largest frame that takes one datagram."""
        return self._chunk_size - self._tag

    def use_secret(self, secret: bytes) -> None:
        """Encrypt with this secret from now on. Epochs start again; datagram numbers continue."""
        assert self._keys is not None
        self._keys = SendingKeys(secret, self._keys.seal, self._clock(), self.sent)

    def frame(self, frame: memoryview) -> None:
        """Send a frame of the TAP device, with its headers. Small frames wait for ``flush``.

        This call may overwrite the buffer of a large frame. The caller must not change that buffer until the
        socket has sent it; see ``sendmsg.Sending.post``.
        """
        size = len(frame) + _LENGTH
        if size + self._tag > self._chunk_size:
            if self._waiting:
                self.flush()
            if self._group:
                self._send_large(frame)
                if self._may_be_slow:
                    self._measure_speed()
            else:
                self._send_whole(frame)
            return
        if size > self._room_left:
            self.flush()
            self._room_left = self._chunk_size - self._tag
        self._waiting.append(bytes(frame))
        self._room_left -= size

    def alone(self, frame: memoryview) -> None:
        """Send a small frame while no others wait. See ``paths.Path``."""
        number = self.sent
        self.sent = number + 1
        self.small += 1
        keys = self._keys
        if keys is None:
            self._socket.send(
                (HEADER.pack(self._index, number, _FRAME, 0, 0, 0), frame), self._endpoint, local=self._local
            )
            return
        aead = keys.aead(number, len(frame), self._clock())
        header = HEADER.pack(self._index, keys.epoch << EPOCH_SHIFT | number, _FRAME | keys.seal, 0, 0, 0)
        self._socket.send(
            (header, aead.encrypt(nonce(header), frame, header)), self._endpoint, local=self._local
        )

    def flush(self) -> None:
        """Send all waiting frames in one datagram."""
        waiting = self._waiting
        if not waiting:
            return
        if len(waiting) == 1:
            self._send_one(Kind.FRAME, waiting[0], self._endpoint, self._local)
        else:
            pack = LENGTH.pack
            together = b"".join([part for frame in waiting for part in (pack(len(frame)), frame)])
            self._send_one(Kind.FRAMES, together, self._endpoint, self._local)
        size = HEADER.size + self._chunk_size - self._room_left
        if size <= SAFE:
            self.small += 1
        self._waiting = []
        self._room_left = 0

    def message(self, order: SendMessage, attachments: Sequence[bytes] = ()) -> None:
        """Send a message of the daemon. If the kernel refuses it, it is lost."""
        body = b"".join([LENGTH.pack(len(part)) + part for part in (order.message, *attachments)])
        body = body.ljust(order.size - HEADER.size - self._tag, b"\0")
        self._send_one(Kind.MESSAGE, body, order.endpoint, order.local)

    def _send_one(self, kind: Kind, body: bytes, endpoint: UdpAddress, local: str) -> None:
        header, aead, unit_nonce = self._next_unit(kind, len(body), 1, 0)
        if aead is not None:
            body = aead.encrypt(unit_nonce, body, header)
        self._socket.send((header, body), endpoint, local=local)

    def _next_unit(self, kind: Kind, size: int, count: int, padding: int) -> tuple[bytes, Aead | None, bytes]:
        """The header, cipher and nonce of the next unit, of ``size`` bytes in ``count`` datagrams."""
        number = self.sent
        self.sent += count
        keys = self._keys
        if keys is None:
            return HEADER.pack(self._index, number, kind, 0, count - 1, padding), None, b""
        aead = keys.aead(number, size, self._clock())
        sequence = keys.epoch << EPOCH_SHIFT | number
        header = HEADER.pack(self._index, sequence, kind | keys.seal, 0, count - 1, padding)
        return header, aead, nonce(header)

    def _send_large(self, frame: memoryview) -> None:
        """Send a frame that needs several datagrams.

        If it needs more than a group, it is split into several units. That is only possible for a superframe
        whose single segments fit into ``_MAX_GROUP`` datagrams.
        """
        if len(frame) + self._tag > self._group * self._chunk_size:
            found = Superframe.read(frame)
            max_unit = _MAX_GROUP * self._chunk_size
            if found is not None and found.payload + found.gso_size + self._tag <= max_unit:
                self._send_split(found, frame)
                return
        self._send_whole(frame)

    def _measure_speed(self) -> None:
        """End ``_may_be_slow`` once enough datagrams were sent within one measurement."""
        if (now := self._clock()) >= self._sample_until:
            self._sample_until, self._sample_first = now + _FAST_SECONDS, self.sent
        elif self.sent - self._sample_first >= _FAST_DATAGRAMS:
            self._may_be_slow, self._group = False, self._allowed_group

    def _send_whole(self, frame: memoryview) -> None:
        """Send a frame as one unit. Without encryption, it is sent directly from its own buffer."""
        buffers, chunk = self._buffers, self._chunk_size
        length = len(frame) + self._tag
        place = buffers.place() if self._tag else frame
        layout = buffers.layout(place, chunk)
        count = layout.cut(length)
        header, aead, unit_nonce = self._next_unit(Kind.FRAME, length, count, 0)
        if aead is not None:
            aead.encrypt_into(unit_nonce, frame, header, place[:length])
        layout.headers[: count * HEADER.size] = headers(header, count)
        self._socket.send_many(layout, count, chunk + HEADER.size, count, self._endpoint, self._local)

    def _send_split(self, superframe: Superframe, frame: memoryview) -> None:
        """Split a superframe into smaller superframes, and send each as one unit. The units are padded so
        that all datagrams have one size, because the kernel can then send them in one call.

        The payload is not copied for the split. Each part's headers are written into ``frame`` directly
        before its payload. They overwrite the end of the previous part, which is already in the output
        buffer.
        """
        # ``head``: the bytes of the headers, which end where the payload begins.
        buffers, head, tag, size = self._buffers, superframe.payload, self._tag, len(frame)
        group = min(self._group, _MAX_GROUP)
        # A unit has the headers, ``step`` bytes of whole segments, and the tag, in ``per_unit`` datagrams.
        step = max(1, (group * self._chunk_size - tag - head) // superframe.gso_size) * superframe.gso_size
        chunk = _even_chunk_size(head + step + tag, self._chunk_size)
        per_unit = -(-(head + step + tag) // chunk)  # rounded up
        place, filled, datagrams = buffers.place(), 0, 0  # an output buffer, with its bytes and datagrams
        for start in range(head, size, step):
            end = min(start + step, size)
            length = end - start + head + tag
            count = -(-length // chunk)
            if filled + count * chunk > BUFFER:
                self._send_chunks(buffers.layout(place, chunk), filled, chunk, per_unit)
                place, filled, datagrams = buffers.place(), 0, 0
            padding = count * chunk - length if end < size else 0
            frame[start - head : start] = superframe.header(start, end)
            header = self._seal(frame[start - head : end], count, padding, place[filled:])
            at = datagrams * HEADER.size
            buffers.layout(place, chunk).headers[at : at + count * HEADER.size] = headers(header, count)
            filled += length + padding
            datagrams += count
        self._send_chunks(buffers.layout(place, chunk), filled, chunk, per_unit)

    def _seal(self, unit: memoryview, count: int, padding: int, place: memoryview) -> bytes:
        """Encrypt a unit with its padding into ``place``. Returns its header."""
        header, aead, unit_nonce = self._next_unit(Kind.FRAME, len(unit), count, padding)
        length = len(unit) + self._tag
        if aead is not None:
            aead.encrypt_into(unit_nonce, unit, header, place[:length])
        else:
            place[:length] = unit
        place[length : length + padding] = bytes(padding)
        return header

    def _send_chunks(self, layout: Layout, length: int, chunk: int, per_unit: int) -> None:
        """Send ``length`` bytes of a buffer with their headers; ``per_unit`` datagrams are one unit."""
        self._socket.send_many(
            layout, layout.cut(length), chunk + HEADER.size, per_unit, self._endpoint, self._local
        )


def _even_chunk_size(length: int, limit: int) -> int:
    """The chunk size, at most ``limit``, that divides ``length`` bytes with the least padding."""
    count = -(-length // limit)
    return min(limit, -(-length // (count * ALIGN)) * ALIGN)
