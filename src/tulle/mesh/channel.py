"""The interface of gossip channels.

A channel replicates one kind of state, such as DNS records, to all peers. The mesh asks the channel for its
state (``encode_all``, ``encode_some``), passes on what other peers have sent (``merge``, ``receive``), and
sends whatever the channel puts into its ``outbox``.

A *key* identifies one record of that state. A connection's queue holds sets of keys, not bytes, and the
records are encoded from the current state only when they are sent. A record that changes ten times while a
slow connection is busy is sent once. So a queue is never larger than the state.
"""

from collections.abc import Hashable
from dataclasses import dataclass
from typing import NamedTuple, Protocol, runtime_checkable

from tulle.instant import Instant
from tulle.mesh.peername import PeerName

Keys = frozenset[Hashable]
NO_KEYS: Keys = frozenset()


class Merged(NamedTuple):
    """The result of ``Channel.merge``.

    - ``received``: the keys that the payload contained.
    - ``fresh``: the received keys that have changed our state.
    - ``outdated``: the keys for which our state is newer than the sender's. The mesh sends our records back
      to the neighbour. A channel needs this for records that its complete state and its digests leave out,
      such as old tombstones.
    """

    received: Keys
    fresh: Keys
    outdated: Keys = NO_KEYS


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Send the state of these keys to all peers, along our broadcast tree."""

    keys: Keys


@dataclass(frozen=True, slots=True)
class Gossip:
    """Send the state of these keys to some random neighbours, which forward what is new to them."""

    keys: Keys


@dataclass(frozen=True, slots=True)
class Unicast:
    """Send a message to one peer, over any number of hops. It is lost if there is no route."""

    dst: PeerName
    payload: bytes


Outgoing = Broadcast | Gossip | Unicast


class Channel(Protocol):
    """State that all peers share.

    ``dialect`` is the name of the encoding that the connection uses (``"weave"``).
    """

    name: str
    outbox: list[Outgoing]

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        """The complete state as zero or more payloads."""

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        """Encode the records with these keys. Keys that no longer exist are ignored. If a payload is too long
        for a message, the mesh asks again for fewer keys."""

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge a payload. ``sender`` is the neighbour for gossip, and the source for a broadcast.

        Raises BadMessage if the payload cannot be read, and the mesh then drops the payload. If the error is
        ``Incompatible``, the mesh closes its connection to the sender, with the error as the reason.
        """

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Process a unicast from ``src``. Raises BadMessage."""


class OnlyUnicasts:
    """A base class for channels that share no state and only send unicasts."""

    def __init__(self) -> None:
        self.outbox: list[Outgoing] = []

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        """There is no state to send."""
        return []

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        """There is no state to send."""
        return []

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Ignore the payload."""
        return Merged(NO_KEYS, NO_KEYS)


class NeighbourUnicasts(OnlyUnicasts):
    """A base class for channels whose unicasts pass only between neighbours.

    The mesh drops such a message if it was relayed, so a third host cannot replay one.
    """


@runtime_checkable
class Comparable(Protocol):
    """Optional methods of a channel that detect with few bytes whether two peers have the same state.

    With them, tulle peers periodically exchange digests instead of complete states.
    """

    def digest(self, fine: bool, now: Instant) -> bytes:
        """A digest of our state, more detailed if ``fine``.

        An empty result means that there is nothing to compare, and the mesh sends the complete state instead.
        """

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        """Compare a neighbour's digest with our state, and return the keys that the neighbour may be missing.

        Returns None if that takes the neighbour's ``fine`` digest. Raises BadMessage.
        """
