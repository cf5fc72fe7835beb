"""The heartbeats with which Weave Net tests its kernel VXLAN transport ("fastdp").

Each end sends full-size heartbeats through the tunnel, and acknowledges the other end's first heartbeat over
the TCP connection. This proves for each direction separately that full-size frames arrive.
"""

import struct

from tulle.datapath.tap_frame import ETHERNET_HEADER
from tulle.datapath.transport import TIMER_SLACK

FAST = 0.5
SLOW = 10.0
"""Seconds between heartbeats before and after the other end has acknowledged one."""
SILENCE = 60.0
"""Seconds without a heartbeat from the other end after which the path is lost."""

_HEARTBEAT = struct.Struct(">QH")


def encode(conn_uid: int, size: int) -> bytes:
    """The payload of a heartbeat: ``conn_uid``, an id of the TCP connection that both ends know, then
    ``size``, the size of the whole frame, and then padding up to that size.
    """
    return _HEARTBEAT.pack(conn_uid, size).ljust(size - ETHERNET_HEADER, b"\0")


def is_valid(payload: bytes, conn_uid: int) -> bool:
    if len(payload) < _HEARTBEAT.size:
        return False
    uid, size = _HEARTBEAT.unpack_from(payload)
    return bool(uid == conn_uid and size == len(payload) + ETHERNET_HEADER)


class Heartbeats:
    """The heartbeats of one link, in both directions. Times are monotonic seconds."""

    def __init__(self, now: float) -> None:
        self.next_send = now
        self.acknowledged = False
        """Our heartbeats arrive at the other end."""
        self.heard: float | None = None
        """When the last heartbeat arrived here."""
        self._valid_since = now  # the start, later the acknowledgement; silence before it is ignored

    def send(self, now: float) -> bool:
        """Whether to send a heartbeat now. If so, the next one is scheduled."""
        if now + TIMER_SLACK < self.next_send:
            return False
        self.next_send = now + (SLOW if self.acknowledged else FAST)
        return True

    def acknowledge(self, now: float) -> None:
        """The other end reports that our heartbeats arrive."""
        if not self.acknowledged:
            self.acknowledged = True
            self._valid_since = now
            self.next_send = now + SLOW

    def hear(self, now: float) -> bool:
        """A heartbeat has arrived. True if it must be acknowledged: the first, or after a long silence."""
        first = self.heard is None or now - self.heard > SILENCE
        self.heard = now
        return first

    def healthy(self, now: float) -> bool:
        """Whether full-size frames pass in both directions."""
        return self.acknowledged and now < self.silent_at()

    def silent_at(self) -> float:
        """When the path is lost unless another heartbeat arrives."""
        silent_since = self._valid_since if self.heard is None else max(self._valid_since, self.heard)
        return silent_since + SILENCE
