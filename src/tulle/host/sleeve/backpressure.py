"""Decides whether the daemon waits or drops datagrams when the sleeve's send buffer is full.

A fast interface has room again soon, and frames wait in the TAP device meanwhile. Waiting for a slow
interface would slow the whole event loop to its rate, so its datagrams are dropped, as in any full queue.
"""

import select
import time

_TIMEOUT_MS = 5
"""How long to wait. The socket becomes writable when half of its buffer is free, which an interface with 100
to 200 Mbit/s achieves in this time.
"""
_SLOW_FOR = 0.25
"""Seconds after a timeout in which datagrams are dropped without waiting."""


class Backpressure:
    """Waits briefly for room in one non-blocking socket, and stops waiting for a while after that has timed
    out.
    """

    def __init__(self, descriptor: int) -> None:
        self._writable = select.poll()
        self._writable.register(descriptor, select.POLLOUT)
        self._slow_until = 0.0

    def wait_for_room(self) -> bool:
        """Call this after EAGAIN. Returns whether to send again."""
        if time.monotonic() < self._slow_until:
            return False
        if any(events & select.POLLOUT for _, events in self._writable.poll(_TIMEOUT_MS)):
            return True
        self._slow_until = time.monotonic() + _SLOW_FOR
        return False
