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
_LENGTH = LENGTH.size  # in a unit with several frames, each frame follows its length

_MAX_GROUP = 48
"""Limit for the datagrams of a unit from ``_send_split``. Each adds up to ``ALIGN`` bytes of padding, and the
header has only one byte for the total.
"""

_FAST_DATAGRAMS, _FAST_SECONDS = 700, 0.2
"""A path is fast once it has sent this many datagrams within this many seconds: about 40 Mbit/s."""


class PathSender:
    """The sending half of a path to a tulle peer.

    ``seal``: the cipher to use; by default, the fastest.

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
        self.small = 0
        """How many datagrams with frames were small enough for any path. From this, the search for the path's
        MTU learns whether large datagrams are in use."""
        self._endpoint = UdpAddress("0.0.0.0", 0)
        self._local = ""  # the source address; "" lets the kernel choose
        self._chunk_size = 0  # the bytes of a unit that fit into one datagram
        self._allowed_group = 0  # the group from ``set_target``
        self._group = 0  # the group in use: 1 while ``_may_be_slow``, and then ``_allowed_group``
        self._may_be_slow = may_be_slow
        self._sample_until = clock()  # the end of the current measurement of speed
        self._sent_before_sample = 0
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
        if size + self._tag > self._chunk_size:  # a large frame
            if self._waiting:  # it must not overtake them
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
        """Send a small frame while no others wait. This is ``_send_one``, written out for lower latency."""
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
        datagram_size = HEADER.size + self._chunk_size - self._room_left
        if datagram_size <= SAFE:  # the size that every path transports
            self.small += 1
        self._waiting = []
        self._room_left = 0

    def message(self, order: SendMessage, attachments: Sequence[bytes] = ()) -> None:
        """Send a message of the daemon. If the kernel refuses it, it is lost."""
        body = b"".join([LENGTH.pack(len(part)) + part for part in (order.message, *attachments)])
        body = body.ljust(order.size - HEADER.size - self._tag, b"\0")  # pad the datagram to ``order.size``
        self._send_one(Kind.MESSAGE, body, order.endpoint, order.local)

    def _send_one(self, kind: Kind, body: bytes, endpoint: UdpAddress, local: str) -> None:
        header, aead, unit_nonce = self._next_unit(kind, len(body), count=1, padding=0)
        if aead is not None:
            body = aead.encrypt(unit_nonce, body, header)
        self._socket.send((header, body), endpoint, local=local)

    def _next_unit(self, kind: Kind, size: int, count: int, padding: int) -> tuple[bytes, Aead | None, bytes]:
        """The header, cipher and nonce of the next unit, of ``size`` bytes in ``count`` datagrams.

        A header has the path's index, the key epoch with the datagram number, the kind with the choice of
        cipher (``seal``), this datagram's position in its unit, the last position, and the bytes of padding.
        """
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
            superframe = Superframe.read(frame)
            if superframe is not None:
                head_size = superframe.payload  # the headers end where the payload begins
                smallest_unit = head_size + superframe.gso_size + self._tag  # with one segment
                if smallest_unit <= _MAX_GROUP * self._chunk_size:
                    self._send_split(superframe, frame)
                    return
        self._send_whole(frame)

    def _measure_speed(self) -> None:
        """End ``_may_be_slow`` once enough datagrams were sent within one measurement."""
        if (now := self._clock()) >= self._sample_until:
            self._sample_until, self._sent_before_sample = now + _FAST_SECONDS, self.sent
        elif self.sent - self._sent_before_sample >= _FAST_DATAGRAMS:
            self._may_be_slow, self._group = False, self._allowed_group

    def _send_whole(self, frame: memoryview) -> None:
        """Send a frame as one unit. Without encryption, it is sent directly from its own buffer."""
        buffers, chunk = self._buffers, self._chunk_size
        length = len(frame) + self._tag
        place = buffers.place() if self._tag else frame  # the buffer from which the socket sends
        layout = buffers.layout(place, chunk)  # its iovecs: a header and a chunk for each datagram
        count = layout.cut(length)  # the number of datagrams
        header, aead, unit_nonce = self._next_unit(Kind.FRAME, length, count, padding=0)
        if aead is not None:
            aead.encrypt_into(unit_nonce, frame, header, place[:length])
        layout.headers[: count * HEADER.size] = headers(header, count)
        datagram_size, per_unit = chunk + HEADER.size, count  # all datagrams are one unit
        self._socket.send_many(layout, count, datagram_size, per_unit, self._endpoint, self._local)

    def _send_split(self, superframe: Superframe, frame: memoryview) -> None:
        """Split a superframe into smaller superframes, and send each as one unit. The units are padded so
        that all datagrams have one size, because the kernel can then send them in one call.

        The payload is not copied for the split. Each part's headers are written into ``frame`` directly
        before its payload. They overwrite the end of the previous part, which is already in the output
        buffer.
        """
        buffers, tag, frame_size = self._buffers, self._tag, len(frame)
        head_size = superframe.payload  # the headers end where the payload begins

        # A full unit has the headers, as many whole segments as fit into a group (at least one), and the tag.
        room_for_payload = min(self._group, _MAX_GROUP) * self._chunk_size - tag - head_size
        unit_payload = max(1, room_for_payload // superframe.gso_size) * superframe.gso_size
        full_unit = head_size + unit_payload + tag
        chunk = _even_chunk_size(full_unit, self._chunk_size)
        per_unit = -(-full_unit // chunk)  # its datagrams; -(-a // b) divides and rounds up

        # Encrypt the units one after the other into an output buffer, and send that whenever it is full.
        output, used_bytes, used_datagrams = buffers.place(), 0, 0
        for start in range(head_size, frame_size, unit_payload):
            end = min(start + unit_payload, frame_size)
            length = head_size + (end - start) + tag
            count = -(-length // chunk)
            if used_bytes + count * chunk > BUFFER:
                self._send_chunks(buffers.layout(output, chunk), used_bytes, chunk, per_unit)
                output, used_bytes, used_datagrams = buffers.place(), 0, 0
            padding = count * chunk - length if end < frame_size else 0  # the last datagram may be shorter
            frame[start - head_size : start] = superframe.header(start, end)
            header = self._seal(frame[start - head_size : end], count, padding, output[used_bytes:])
            at = used_datagrams * HEADER.size
            buffers.layout(output, chunk).headers[at : at + count * HEADER.size] = headers(header, count)
            used_bytes += length + padding
            used_datagrams += count
        self._send_chunks(buffers.layout(output, chunk), used_bytes, chunk, per_unit)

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
        count, datagram_size = layout.cut(length), chunk + HEADER.size
        self._socket.send_many(layout, count, datagram_size, per_unit, self._endpoint, self._local)


def _even_chunk_size(length: int, limit: int) -> int:
    """The chunk size, at most ``limit``, that divides ``length`` bytes with the least padding."""
    count = -(-length // limit)
    return min(limit, -(-length // (count * ALIGN)) * ALIGN)
