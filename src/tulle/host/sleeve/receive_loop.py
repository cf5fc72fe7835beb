"""Reads the socket of the sleeve: large datagrams in batches, for throughput, and small ones one by one, for
latency. The size of the latest reads selects the mode.
"""

import time
from typing import Protocol

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.host.sleeve.batch import Batch
from tulle.host.sleeve.sendmsg import MAX_MESSAGES
from tulle.host.sleeve.tap import PAUSE
from tulle.host.sleeve.udp import UdpSocket

_MAX_READS = 16
"""Limit for single reads in a row; then the daemon continues with other work."""

_MAX_SMALL = 2048
"""Bytes. A larger read is bulk traffic, so the next reads are batched."""

_MAX_TINY = 256
"""Bytes of a datagram with one or two small frames."""


class DatagramHandler(Protocol):
    def take(self, batch: Batch, source: UdpAddress) -> None:
        """Handle datagrams that were received together from one source."""

    def take_one(self, datagram: memoryview, source: UdpAddress) -> None:
        """Handle a single datagram, with the lowest latency."""

    def release_buffers(self) -> None:
        """Finish with all datagrams that were passed so far, because their buffers will be overwritten."""


class ReceiveLoop:
    """Passes received datagrams to ``handler``, with their source address."""

    def __init__(self, socket: UdpSocket, handler: DatagramHandler) -> None:
        self._socket = socket
        self._handler = handler
        self._batches = [Batch() for _ in range(MAX_MESSAGES)]
        self._bulk = False
        """Whether large reads arrive, so that the next ones are batched."""
        self._last_read = 0.0

    def receive(self) -> bool:
        """Read what waits, up to a limit. Returns True after one tiny datagram that arrived after a pause.

        Such a datagram is probably a request. The caller then forwards the container's reply from the TAP
        device before it reads this socket again.
        """
        now = time.monotonic()
        pause, self._last_read = now - self._last_read, now
        if not self._bulk:
            return self._receive_singly(stop_at_tiny=pause > PAUSE)
        self._bulk = self._receive_many()
        self._last_read = time.monotonic()
        return False

    def drain(self) -> None:
        """Read what waits, up to a limit, without stopping after a tiny datagram. A large read still ends
        the call, and makes the next ``receive`` read in batches.
        """
        self._receive_singly(stop_at_tiny=False)

    def _receive_singly(self, stop_at_tiny: bool) -> bool:
        """Read datagrams one by one, with the lowest latency. Returns whether it stopped at a tiny one."""
        batch, handler = self._batches[0], self._handler
        for _ in range(_MAX_READS):
            received = self._socket.receive_one(batch.buffer)
            if received is None:
                return False
            # With GRO, one read of ``size`` bytes can hold several datagrams of ``stride`` bytes each.
            size, stride, source = received
            if size == stride:
                handler.take_one(batch.buffer[:size], source)
            else:
                batch.hold(batch.buffer[:size], stride)  # these datagrams become the batch's content
                handler.take(batch, source)
            handler.release_buffers()
            if size > _MAX_SMALL:
                self._bulk = True
                return False
            if stop_at_tiny and size <= _MAX_TINY:
                return True
        return False

    def _receive_many(self) -> bool:
        """Fill several batches with one system call, for throughput. Returns whether any read was large."""
        # The kernel writes each read into one batch's buffers (``room``). Some batches may stay unused.
        reads = self._socket.receive([batch.room for batch in self._batches])
        for batch, (size, stride, source) in zip(self._batches, reads, strict=False):
            if size:
                batch.filled(size, stride)
                self._handler.take(batch, source)
        self._handler.release_buffers()
        return any(size > _MAX_SMALL for size, _, _ in reads)
