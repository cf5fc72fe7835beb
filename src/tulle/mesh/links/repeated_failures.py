"""Keeps a refused host, which retries for ever, from filling the log."""

from typing import NamedTuple

from tulle.mesh.links.problems import MEMORY_SECONDS

MAX_REMEMBERED = 256


class Failure(NamedTuple):
    """``was_up``: the host was refused after the handshake, for example because of its gossip."""

    ip: str
    reason: str
    was_up: bool


class RepeatedFailures:
    """Remembers each failure until it has not occurred for ``MEMORY_SECONDS``, or the host has connected."""

    def __init__(self) -> None:
        self._last_seen: dict[Failure, float] = {}

    def is_new(self, failure: Failure, mono: float) -> bool:
        """Record a failure. True if it was not known."""
        before = self._last_seen.pop(failure, None)
        self._last_seen[failure] = mono
        if len(self._last_seen) > MAX_REMEMBERED:
            del self._last_seen[next(iter(self._last_seen))]
        return before is None or mono - before >= MEMORY_SECONDS

    def expects_refusal(self, ip: str, mono: float) -> bool:
        """Whether this host's last link was refused after the handshake, as its next link may be."""
        return any(
            failure.ip == ip and failure.was_up and mono - seen < MEMORY_SECONDS
            for failure, seen in self._last_seen.items()
        )

    def forget(self, ip: str) -> None:
        """A link to this host has worked."""
        self._last_seen = {failure: seen for failure, seen in self._last_seen.items() if failure.ip != ip}
