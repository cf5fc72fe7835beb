"""The interface of the objects that test one sleeve path each.

``SleeveTransport`` has one per path: ``NativePathMonitor`` for peers that run tulle, ``WeavePathMonitor`` for
Weave Net. A monitor tests continuously whether its path works and which packets pass. It does no I/O:
``collect`` returns what to do.
"""

from typing import Protocol

import msgspec

from tulle.datapath.sleeve.commands import (
    PathCounters,
    PathId,
    ReceivedMessage,
    SendMessage,
    UdpAddress,
    UsePath,
)
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import AddressConfirmed, Remapped, TransportStatus
from tulle.instant import Instant


class Setup(msgspec.Struct, frozen=True):
    """The properties of a path."""

    path: PathId
    conn_uid: int  # the number of the link at both ends; 0 without a link
    is_initiator: bool  # this end opened the connection, so it sends first
    encrypted: bool
    candidates: tuple[UdpAddress, ...]  # the other end's possible addresses; without any, wait for a datagram
    short_id: ShortId | None
    mtu: int  # of the overlay
    port: int  # our UDP port, for error messages
    through_nat: bool = False  # probes must keep a NAT mapping open
    preferred: UdpAddress | None = None  # the address that this end dialled for the control connection


class PathUp(msgspec.Struct, frozen=True):
    """Frames pass in both directions, in packets of up to ``mtu`` bytes."""

    mtu: int


class PathDown(msgspec.Struct, frozen=True):
    """Frames do not pass any more; the monitor continues to test."""

    reason: str


class PathSilent(msgspec.Struct, frozen=True):
    """A reply is overdue on a path that carries the frames to its peer."""


class SendControlMessage(msgspec.Struct, frozen=True):
    """Send a control message to the other end, over TCP."""

    tag: int
    payload: bytes


PathEvent = (
    SendMessage | UsePath | PathUp | PathDown | PathSilent | Remapped | AddressConfirmed | SendControlMessage
)
"""What a monitor can emit. ``OpenPath`` and ``ClosePath`` are not among them: ``SleeveTransport`` emits
those."""


class PathMonitor(Protocol):
    """Tests one path. After each call, the caller must read ``collect`` and ``next_deadline``."""

    def start(self, now: Instant) -> None:
        """The path is open: start testing."""

    def short_id_changed(self, short_id: ShortId | None, now: Instant) -> None:
        """The peer has another short id, or none: then no frames can be sent to it."""

    def control(self, tag: int, payload: bytes, now: Instant) -> None:
        """Handle a control message from the other end, over TCP. Unknown messages are ignored."""

    def arrived(self, arrival: ReceivedMessage, now: Instant) -> None:
        """Handle a message from the path. It may contain anything; invalid messages are ignored."""

    def check_now(self, now: Instant) -> None:
        """Another path to the other end does not reply: test this path immediately."""

    def stand_by(self, standing_by: bool, now: Instant) -> None:
        """Set whether frames for the peer take another path, so that this path needs fewer probes."""

    def counted(self, count: PathCounters, now: Instant) -> None:
        """Set new packet counters."""

    def refused(self, mtu: int, now: Instant) -> None:
        """The kernel refused to send a message because the path MTU is ``mtu`` bytes."""

    def tick(self, now: Instant) -> None:
        """Do what is due."""

    def next_deadline(self) -> float:
        """When ``tick`` has something to do (monotonic)."""

    def busy_until(self) -> float:
        """Until when the path is considered busy: when frames last passed, or a little later (monotonic).

        Only direct paths need this, to be closed when they are idle. Other monitors may return -inf.
        """

    def status(self) -> TransportStatus:
        """The status of the path."""

    def observed(self) -> UdpAddress | None:
        """Our address as the other end sees it."""

    def collect(self) -> list[PathEvent]:
        """Events and commands since the last call, in order."""
