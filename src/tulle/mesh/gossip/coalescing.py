"""Combines the changes of a gossip channel before they are forwarded.

When a cluster starts, each peer receives changes about every other peer on every channel. Forwarded one by
one, they would cause hundreds of small messages between each pair of peers.

So a channel's first change is forwarded immediately, and a pause follows. All changes that arrive during the
pause are forwarded together at its end.
"""

import math
from collections.abc import Callable

from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Keys
from tulle.mesh.peername import PeerName

PAUSE_SECONDS = 0.1
"""The shortest time between two messages of a channel."""

BULKY_BYTES = 1000
BULKY_BYTES_PER_SECOND = 600
MAX_PAUSE_SECONDS = 15.0
"""A channel is *bulky* if one change exceeds ``BULKY_BYTES``, as in IPAM, which sends its whole ring. Such
changes grow with the cluster, so the pause grows with their size. It limits them to
``BULKY_BYTES_PER_SECOND``, but lasts at most ``MAX_PAUSE_SECONDS``."""


class Coalescing:
    """Holds the changes of each channel during its pause.

    ``forward`` sends them. It takes the channel, the changed keys, and the neighbour that sent them and so
    needs no copy. That neighbour is None if none can be skipped.
    """

    def __init__(self, forward: Callable[[str, Keys, PeerName | None], None]) -> None:
        self._forward = forward
        self._next_at: dict[str, float] = {}  # by channel, the end of its pause
        self._waiting: dict[str, tuple[Keys, PeerName | None]] = {}  # by channel: keys, neighbour to skip
        self._bytes_per_key: dict[str, float] = {}  # by channel, in its last message

    def note_message(self, channel: str, size: int, keys: Keys) -> None:
        """A message of ``size`` bytes with these keys has arrived."""
        self._bytes_per_key[channel] = size / len(keys) if keys else 0.0

    def is_bulky(self, channel: str) -> bool:
        return self._bytes_per_key.get(channel, 0.0) > BULKY_BYTES

    def defer(self, channel: str, keys: Keys, sender: PeerName | None) -> None:
        """Forward these changes with the first ``tick`` after the pause; unlike ``add``, never immediately.

        ``sender`` is None for this host's own changes.
        """
        self._next_at.setdefault(channel, -math.inf)  # a channel without a pause is due at the next ``tick``
        earlier_keys, earlier_sender = self._waiting.get(channel, (NO_KEYS, sender))
        # A neighbour is skipped only if it has sent all of the combined changes.
        self._waiting[channel] = (earlier_keys | keys, sender if earlier_sender == sender else None)

    def add(self, channel: str, keys: Keys, sender: PeerName, now: Instant) -> None:
        """A neighbour sent changes. They are forwarded immediately if there were none shortly before."""
        if now.mono >= self._next_at.get(channel, -math.inf):
            self._forward_now(channel, keys, sender, now)
        else:
            self.defer(channel, keys, sender)

    def tick(self, now: Instant) -> None:
        due = [channel for channel in self._waiting if now.mono >= self._next_at[channel]]
        for channel in due:
            self._forward_now(channel, *self._waiting.pop(channel), now)

    def next_deadline(self) -> float:
        return min((self._next_at[channel] for channel in self._waiting), default=math.inf)

    def _forward_now(self, channel: str, keys: Keys, sender: PeerName | None, now: Instant) -> None:
        pause = PAUSE_SECONDS
        if self.is_bulky(channel):
            pause = min(self._bytes_per_key[channel] / BULKY_BYTES_PER_SECOND, MAX_PAUSE_SECONDS)
        self._next_at[channel] = now.mono + pause
        self._forward(channel, keys, sender)
