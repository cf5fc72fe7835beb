"""Limits the number of clients and open files, so that clients cannot use up the daemon's file descriptors.

The kernel always assigns the lowest free descriptor. So a new connection with a high descriptor shows that
the process is close to its limit, and nothing has to count open files.
"""

import logging
import resource
from collections import Counter
from collections.abc import Callable, Hashable

from tulle.errors import UserError

log = logging.getLogger(__name__)

WANTED_FILES = 65_536
"""The limit of open files that the daemon sets at its start; the usual limit of 1,024 is too low."""

MIN_FILES = 128
"""The daemon refuses to start if it may open fewer files."""

RESERVE = 128
"""The number of descriptors that are kept from clients, for netlink, namespaces, the disk and connections to
other hosts. With a low file limit, only an eighth of all descriptors is reserved.
"""

_SHARE = 16
"""The clients of one listener may use 1/16 of all descriptors."""


def raise_file_limit() -> None:
    """Raise this process's limit of open files to the allowed maximum, up to ``WANTED_FILES``.

    Raises UserError if the maximum is too low for a daemon.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < MIN_FILES:
        raise UserError(
            f"this process may open only {hard} files, and needs {MIN_FILES}; raise its limit (ulimit -n,"
            " or LimitNOFILE= in systemd)",
            503,
        )
    wanted = WANTED_FILES if hard == resource.RLIM_INFINITY else min(hard, WANTED_FILES)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    log.debug("this process may open %d files", wanted)


def in_reserve(descriptor: int) -> bool:
    """Whether a new client's descriptor is so high that it is one of the reserved descriptors."""
    limit = file_limit()
    return descriptor >= limit - min(RESERVE, limit // 8)


class ClientLimit:
    """Admits at most ``limit`` clients to one listener. At the limit, a new client displaces an existing one.

    The caller groups clients by source, such as their IP address. The displaced client always belongs to a
    source with the most clients, so that no source can keep out others:

    1. If that source has idle clients, the client that has been idle longest is dropped.
    2. Otherwise its oldest busy client is dropped, if the new client's source has at least two clients fewer.
    3. Otherwise the new client is refused.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._idle: dict[Hashable, Callable[[], object]] = {}
        self._busy: dict[Hashable, Callable[[], object]] = {}
        """``_idle`` and ``_busy`` map each client to the function that closes it, the oldest client first."""
        self._sources: dict[Hashable, Hashable] = {}

    def __len__(self) -> int:
        return len(self._idle) + len(self._busy)

    def enter(
        self, client: Hashable, descriptor: int, drop: Callable[[], object], source: Hashable = None
    ) -> bool:
        """Add a new client, which is idle at first. Returns False if no client can be displaced for it; the
        caller must then close the connection.

        ``drop`` is called to close the client's connection if it is displaced later. ``leave`` need not be
        called after that.
        """
        if len(self) >= min(self._limit, file_limit() // _SHARE) or in_reserve(descriptor):
            dropped = self._client_to_drop(source)
            if dropped is None:
                return False
            close = self._idle.get(dropped) or self._busy[dropped]
            self.leave(dropped)
            close()
        self._idle[client] = drop
        self._sources[client] = source
        return True

    def _client_to_drop(self, source: Hashable) -> Hashable | None:
        """The client to displace for a new client from ``source``; None if the new client is refused."""
        counts = Counter(self._sources.values())
        largest = max(counts.values(), default=0)
        may_drop_busy = counts[source] + 1 < largest
        candidates = (*self._idle, *self._busy) if may_drop_busy else self._idle
        return next((client for client in candidates if counts[self._sources[client]] == largest), None)

    def busy(self, client: Hashable) -> None:
        """A request of this client has started, so idle clients are dropped before it."""
        if (drop := self._idle.pop(client, None)) is not None:
            self._busy[client] = drop

    def idle(self, client: Hashable) -> None:
        """The request of this client was answered."""
        if (drop := self._busy.pop(client, None)) is not None:
            self._idle[client] = drop

    def leave(self, client: Hashable) -> None:
        """The client's connection is closed."""
        self._idle.pop(client, None)
        self._busy.pop(client, None)
        self._sources.pop(client, None)


def file_limit() -> int:
    """The number of descriptors that this process may open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return WANTED_FILES if soft == resource.RLIM_INFINITY else soft
