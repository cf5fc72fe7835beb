"""The state of NAT traversal with one peer: the message exchange, the path, and the next retry.

The initiator sends an offer with its addresses, the other end an answer, and the initiator a "go". Then both
send UDP packets to each other: an *attempt*. ``RendezvousStep`` tracks the messages, and ``Path`` the result.
"""

import math
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto

import msgspec

from tulle.datapath.sleeve.commands import NativePath, UdpAddress
from tulle.mesh.dialing.backoff import Backoff
from tulle.mesh.peername import PeerName

MAX_PAUSE = 240.0
"""Maximum seconds between two attempts; new addresses of either end shorten the pause."""

PAUSE_SECONDS = 2.0
"""Minimum seconds between two attempts with one peer, whichever end starts them."""

IDLE_SECONDS = 30.0
"""A path that is new, or has transported a frame within this time, is not closed in favour of another
path."""


class RendezvousStep(Enum):
    """The state of the message exchange before an attempt.

    ``OFFERED``: the initiator waits for the answer. ``ANSWERED``: the other end waits for the "go".
    ``STARTING``: the exchange is complete, and the attempt is about to start.

    ``CHECKING``: a "go" has arrived while the current path works. It may be a replay, so that path is probed,
    and the attempt starts only if the probe fails. After a real "go", the initiator has closed the path.
    """

    NONE = auto()
    OFFERED = auto()
    ANSWERED = auto()
    STARTING = auto()
    CHECKING = auto()


class Path(StrEnum):
    """The state of the direct path: none, both ends are trying, works, or has worked and may work again."""

    NONE = "relayed"
    TRYING = "trying"
    WORKING = "direct"
    LOST = "lost"


class Agreed(msgspec.Struct, frozen=True):
    """The result of the message exchange."""

    path: NativePath  # the keys and datagram indexes with which the sleeve opens the path
    endpoints: tuple[UdpAddress, ...]  # the peer's possible addresses


class TraversalView(msgspec.Struct, frozen=True):
    """The state of NAT traversal with one peer, for ``tulle status``.

    ``retry_at``: the monotonic time of the next exchange; None if the other end starts it, or the path works.
    """

    peer: PeerName
    path: Path
    tries: int
    reason: str
    retry_at: float | None


@dataclass(slots=True)
class Traversal:
    """What ``Rendezvous`` remembers of its attempts at a direct path to one peer. Times are monotonic."""

    peer: PeerName
    is_initiator: bool  # this end makes the offers; the other end can only request them
    credential: bytes | None = field(default=None, repr=False)  # the peer's host key, if it has one
    due: float = math.inf  # when to send the next offer, or request one
    step: RendezvousStep = RendezvousStep.NONE
    step_until: float = math.inf  # when ``step`` times out
    path: Path = Path.NONE
    path_until: float = math.inf  # the end of TRYING, or of LOST if the mesh does not reach the peer
    attempt: int = 0  # the random id in all messages of the current exchange
    private: bytes = field(default=b"", repr=False)  # our private key for that exchange
    sent_at: float = -math.inf  # when we last sent a message to the peer
    earliest_retry: float = -math.inf  # ``retry_soon`` sets ``due`` no earlier than this
    offer_accepted_at: float = -math.inf  # further offers are ignored for ``PAUSE_SECONDS``
    works_since: float = math.inf  # when the path became WORKING
    agreed: Agreed | None = None  # the result of the current exchange, once it is known
    local: frozenset[UdpAddress] = frozenset()  # the peer's addresses in its own LAN
    reachable: bool = True  # over the mesh
    # The first offer got a longer delay, because a link existed that passed no frames and might recover.
    has_pending_link: bool = False
    waits_for_room: bool = False  # the limit of direct paths was reached when its turn came
    last_frame_at: float = -math.inf  # when frames last went to the peer, directly or over a relay
    tries: int = 0  # the number of exchanges, for the status
    reason: str = "not tried yet"  # why there is no working path, for the status
    backoff: Backoff = field(default_factory=lambda: Backoff(MAX_PAUSE))

    @property
    def deadline(self) -> float:
        return min(self.due, self.step_until, self.path_until)

    def end_exchange(self) -> None:
        self.step, self.step_until, self.agreed, self.private = RendezvousStep.NONE, math.inf, None, b""

    def retry_soon(self, mono: float) -> None:
        """Start the next exchange as soon as the minimum pause allows, unless one is in progress."""
        if self.step is RendezvousStep.NONE:
            self.due = min(self.due, max(mono, self.earliest_retry))

    @property
    def is_in_progress(self) -> bool:
        """Whether there is a path, or there will be one shortly."""
        return self.path is not Path.NONE or self.step in (RendezvousStep.ANSWERED, RendezvousStep.STARTING)

    def is_idle(self, mono: float) -> bool:
        """Whether there is a path that is not new and was not used for a while."""
        since = mono - IDLE_SECONDS
        if self.path is Path.WORKING and self.works_since > since:
            return False
        return self.path in (Path.WORKING, Path.LOST) and self.last_frame_at <= since

    def view(self) -> TraversalView:
        waits = self.path is not Path.WORKING and self.due != math.inf
        return TraversalView(self.peer, self.path, self.tries, self.reason, self.due if waits else None)
