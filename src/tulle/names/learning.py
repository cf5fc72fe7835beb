"""Tracks the *learning* period after a daemon's start, in which other hosts may have DNS names that it has
not heard of yet. Meanwhile, queries for such names wait instead of getting NXDOMAIN.

In the first phase, *syncing*, any name may arrive, because it may have been created while the daemon was
down. After that phase, only the names that the previous daemon has stored are expected.
"""

import math
from collections.abc import Iterable

from tulle.instant import Instant
from tulle.names.catalog import when_ready
from tulle.names.directory import Directory
from tulle.names.hostname import is_hostname, parents, wire_form
from tulle.names.visible import VisibleNames

LEARNING = 30.0
"""Seconds after the daemon's start at which learning ends at the latest."""

REST = 5.0
"""Seconds from a neighbour's first message with names until learning ends. The rest arrives in that time."""

SYNC_TIMEOUT = 2.0
"""Seconds without names from a neighbour after which a new daemon assumes that the other hosts are down."""


class Learning:
    """Keeps the deadlines of both phases, and tells the resolver which queries wait.

    ``stored``: the names that other hosts had before this daemon started. In the methods, ``name`` is in wire
    form and ends with the domain. ``visible`` has the names that the client may see; with None, it sees all.
    """

    def __init__(self, stored: Iterable[str], domain: str, now: Instant) -> None:
        self.expected = {wire_form(when_ready(name)) for name in stored if is_hostname(name)}
        """The stored names, in wire form and without the prefix ``_unhealthy``."""
        self._domain = wire_form(domain)
        self._parents = {parent for name in self.expected for parent in parents(name, self._domain)}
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

    def tick(self, now: Instant) -> bool:
        """Returns whether learning is over."""
        if self._syncing_until <= now.mono:
            self.is_syncing, self._syncing_until = False, math.inf
        return self._until <= now.mono

    def next_deadline(self) -> float:
        return min(self._until, self._syncing_until)

    def may_be_container(self, name: bytes, visible: VisibleNames | None) -> bool:
        """Whether a name with dots is expected, or has the form of a container's name."""
        return name in self.expected or (visible is not None and visible.looks_like_container(name))

    def delays_forwarding(self, name: bytes, visible: VisibleNames) -> bool:
        """Whether an expected container would have this name, which has no address yet. Another server would
        deny the name, or answer with an unrelated address.
        """
        return visible.lacks_expected(name, self.expected)

    def delays_answer(self, name: bytes, visible: VisibleNames) -> bool:
        """Whether the name has an address, but a container that may still arrive would take precedence."""
        return visible.is_second_choice(name, self.expected, self.is_syncing)

    def delays_nxdomain(
        self, name: bytes, visible: VisibleNames | None, known: Directory | VisibleNames
    ) -> bool:
        """Whether an unknown name that was queried with the domain may still arrive.

        Any name may, except one like ``example.org.DOMAIN``: an external name with our domain from the
        client's search list. That is assumed after syncing, if no ``known`` or expected name is under
        ``org.DOMAIN``.
        """
        endings = parents(name, self._domain)
        if not endings or self.may_be_container(name, visible):
            return True
        if visible is not None and self.delays_forwarding(name, visible):
            return True
        top = endings[-1]  # org.DOMAIN
        return self.is_syncing or top in self.expected or top in self._parents or known.is_parent(top)
