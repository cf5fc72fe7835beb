"""Tracks the *learning* period after a daemon's start, in which other hosts may have DNS names that it has
not heard of yet. Meanwhile, queries for such names wait instead of getting NXDOMAIN.
"""

import math
from collections.abc import Iterable

from tulle.instant import Instant
from tulle.names.catalog import when_ready
from tulle.names.hostname import is_hostname, parents, wire_form

LEARNING = 30.0
"""Seconds after the start of a daemon in which it may hear of names for the first time."""

REST = 5.0
"""Seconds after the first names from a neighbour in which the others arrive."""

SYNC_TIMEOUT = 2.0
"""Seconds without names from a neighbour after which a new daemon assumes that the other hosts are down."""


class Learning:
    """``stored``: the names of other hosts before the start."""

    def __init__(self, stored: Iterable[str], domain: str, now: Instant) -> None:
        self.expected = {wire_form(when_ready(name)) for name in stored if is_hostname(name)}
        """The stored names, in wire form."""
        self._parents = {parent for name in self.expected for parent in parents(name, wire_form(domain))}
        self.is_syncing = True
        """The first phase: names that were created while the daemon was down may arrive soon."""
        self._until, self._syncing_until = now.mono + LEARNING, math.inf

    def extend_sync(self, now: Instant) -> None:
        """Start or restart ``SYNC_TIMEOUT``. It does not run before, because a slow start would use it up."""
        if self.is_syncing:
            self._syncing_until = now.mono + SYNC_TIMEOUT

    def names_arrived(self, now: Instant) -> None:
        """A neighbour has sent a part of its state."""
        self._until = min(self._until, now.mono + REST)
        self.extend_sync(now)

    def may_arrive(self, name: bytes) -> bool:
        """Whether to wait for this name, in wire form, or for a name below it."""
        return self.is_syncing or name in self.expected or name in self._parents

    def tick(self, now: Instant) -> bool:
        """Returns whether learning is over."""
        if self._syncing_until <= now.mono:
            self.is_syncing, self._syncing_until = False, math.inf
        return self._until <= now.mono

    def next_deadline(self) -> float:
        return min(self._until, self._syncing_until)
