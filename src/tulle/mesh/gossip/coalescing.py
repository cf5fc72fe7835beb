"""Combines changes of a channel before they are forwarded.

When a cluster starts, each peer receives changes about every other peer on every channel. Forwarded one by
one, they would cause hundreds of small messages between each pair of hundreds of peers.
"""

import math
from collections.abc import Callable

from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Keys
from tulle.mesh.peername import PeerName

PAUSE_SECONDS = 0.1
"""The shortest time between two messages of a channel."""


class Coalescing:
    """Calls ``forward`` with a channel, the changed keys, and a neighbour to skip (None: no neighbour)."""

    def __init__(self, forward: Callable[[str, Keys, PeerName | None], None]) -> None:
        self._forward = forward
        self._next_at: dict[str, float] = {}
        self._waiting: dict[str, tuple[Keys, PeerName | None]] = {}

    def add(self, channel: str, keys: Keys, sender: PeerName, now: Instant) -> None:
        """A neighbour sent changes. They are forwarded immediately if there were none shortly before."""
        if now.mono >= self._next_at.get(channel, -math.inf):
            self._forward_now(channel, keys, sender, now)
            return
        before, first = self._waiting.get(channel, (NO_KEYS, sender))
        self._waiting[channel] = (before | keys, sender if first == sender else None)

    def tick(self, now: Instant) -> None:
        """Forward what is due."""
        for channel in [
            waiting_channel for waiting_channel in self._waiting if now.mono >= self._next_at[waiting_channel]
        ]:
            self._forward_now(channel, *self._waiting.pop(channel), now)

    def next_deadline(self) -> float:
        """When ``tick`` has something to do, on the monotonic clock."""
        return min((self._next_at[channel] for channel in self._waiting), default=math.inf)

    def _forward_now(self, channel: str, keys: Keys, sender: PeerName | None, now: Instant) -> None:
        self._next_at[channel] = now.mono + PAUSE_SECONDS
        self._forward(channel, keys, sender)
