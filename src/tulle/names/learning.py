"""Tracks the *learning* period after a daemon's start, in which other hosts may have DNS names that it has
not heard of yet. Meanwhile, queries for such names wait instead of getting NXDOMAIN.

In the first phase, *syncing*, any name may arrive, because it may have been created while the daemon was
down. After that phase, only the names that the previous daemon has stored are expected.
"""

import math
from collections.abc import Iterable

from tulle.instant import Instant
from tulle.names.catalog import when_ready
from tulle.names.hostname import is_hostname, parents, wire_form

LEARNING = 30.0
"""Seconds after the daemon's start at which learning ends at the latest."""

REST = 5.0
"""Seconds from a neighbour's first message with names until learning ends. The rest arrives in that time."""

SYNC_TIMEOUT = 2.0
"""Seconds without names from a neighbour after which a new daemon assumes that the other hosts are down."""


class Learning:
    """The deadlines of both phases. ``stored``: the names that other hosts had before this daemon started."""

    def __init__(self, stored: Iterable[str], domain: str, now: Instant) -> None:
        self.expected = {wire_form(when_ready(name)) for name in stored if is_hostname(name)}
        """The stored names, in wire form and without the prefix ``_unhealthy``."""
        self._parents = {parent for name in self.expected for parent in parents(name, wire_form(domain))}
        self.is_syncing = True
        """Whether the first phase still lasts."""
        self._until, self._syncing_until = now.mono + LEARNING, math.inf

    def extend_sync(self, now: Instant) -> None:
        """Start or restart ``SYNC_TIMEOUT``.

        The daemon first calls this when it dials other hosts. If the timeout ran from the beginning, a slow
        start would use it up.
        """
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
