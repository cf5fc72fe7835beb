"""Logs when mesh connections open and close.

A refused host retries for ever. So a failure is logged at the info level only the first time, and its
repetitions at the debug level.
"""

from collections.abc import Callable
from typing import NamedTuple

from tulle.instant import Instant
from tulle.mesh.links.connection import Link
from tulle.mesh.links.problems import MEMORY_SECONDS
from tulle.mesh.mesh_events import Log, Planned
from tulle.mesh.peer_addresses import format_address
from tulle.mesh.peername import format_name
from tulle.mesh.token_bucket import TokenBucket
from tulle.mesh.views import DialFailure

MAX_REMEMBERED = 256
_UNAUTHENTICATED_LINES = 20, 1 / 60
"""The burst and the rate per second of log lines about failed inbound handshakes, which any host can
cause."""


class _Failure(NamedTuple):
    ip: str
    reason: str
    was_up: bool  # the host was refused after the handshake, for example because of its gossip


class LinkLog:
    """Remembers each failure until it has not occurred for ``MEMORY_SECONDS``, or until a link to that
    address has ended without a refusal."""

    def __init__(self, emit: Callable[[Log], None]) -> None:
        self._emit = emit
        self._last_seen: dict[_Failure, float] = {}
        self._unauthenticated_lines = TokenBucket(*_UNAUTHENTICATED_LINES)

    def connected(self, link: Link, now: Instant) -> None:
        """Log a new link; only at the debug level if its host was recently refused after a handshake."""
        was_refused = any(
            failure.ip == link.remote[0] and failure.was_up and now.mono - seen < MEMORY_SECONDS
            for failure, seen in self._last_seen.items()
        )
        self._emit(Log("debug" if was_refused else "info", f"{describe(link)}: connected"))

    def ended(self, link: Link, reason: str, was_up: bool, kind: DialFailure, now: Instant) -> None:
        """Log a closed connection. ``was_up``: it passed the handshake, and became the link to its peer."""
        ip = link.remote[0]
        if was_up and kind is not DialFailure.REJECTED:  # the host was accepted, so its failures are over
            is_shown = True
            self._last_seen = {failure: seen for failure, seen in self._last_seen.items() if failure.ip != ip}
        else:
            is_shown = self._is_new(_Failure(ip, reason, was_up), now.mono)
            is_unauthenticated = link.hello is None and not link.outbound  # it has not said who it is
            if is_shown and is_unauthenticated:
                is_shown = self._unauthenticated_lines.take(now.mono)
        text = "closed until traffic needs it" if reason is Planned.IDLE else reason
        self._emit(Log("info" if is_shown else "debug", f"{describe(link)}: {text}"))

    def _is_new(self, failure: _Failure, mono: float) -> bool:
        """Record a failure. True if it was not known."""
        before = self._last_seen.pop(failure, None)
        self._last_seen[failure] = mono
        if len(self._last_seen) > MAX_REMEMBERED:
            del self._last_seen[next(iter(self._last_seen))]
        return before is None or mono - before >= MEMORY_SECONDS


def describe(link: Link) -> str:
    """``->192.0.2.7:6783 (02:00:00:00:00:01, host-a)`` for log lines."""
    arrow = "->" if link.outbound else "<-"
    who = f" ({format_name(link.hello.name)}, {link.hello.nickname})" if link.hello else ""
    return f"{arrow}{format_address(link.remote)}{who}"
