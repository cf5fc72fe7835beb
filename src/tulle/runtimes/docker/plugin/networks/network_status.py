"""Tracks the Docker networks whose synchronization has failed: the problem of each, for ``tulle status``, and
when it is tried again.
"""

import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from tulle.errors import StorageError, UserError
from tulle.host.concurrency.checks import RETRY_DELAY
from tulle.problems import Problem
from tulle.runtimes.docker.client import EngineUnreachable

log = logging.getLogger(__name__)

MAX_BACKOFF = 10.0
"""The limit for the seconds between retries. It is short, because no event reports that a full disk has room
again."""


@dataclass
class _Failure:
    problem: Problem
    since: float
    is_reported: bool = False  # it has lasted for ``report_delay``
    backoff: float = RETRY_DELAY
    retry_at: float = 0


class NetworkStatus:
    """Keeps the failure of one network from stopping a pass over all networks."""

    def __init__(self) -> None:
        self._failures: dict[str, _Failure] = {}
        self._attempted: set[str] = set()  # the keys that the current pass has had work for

    async def attempt(
        self,
        key: str,
        work: Callable[[], Awaitable[object]],
        describe: Callable[[Exception], Problem],
        report_delay: float = 0,
    ) -> None:
        """Do the work for one network, unless it is backing off. Raises EngineUnreachable.

        ``key`` identifies the work across passes, and ``describe`` turns its error into a problem.
        A failure is reported, and backs off, only when it has lasted for ``report_delay`` seconds.
        """
        self._attempted.add(key)
        last = self._failures.get(key)
        # ``- 1``: the timer that runs the passes (``Check``) fires as much as a second early.
        if last is not None and last.is_reported and time.monotonic() < last.retry_at - 1:
            return
        try:
            await work()
        except EngineUnreachable:
            raise
        except (UserError, StorageError) as error:
            problem, now = describe(error), time.monotonic()
            failure = self._failures.setdefault(key, _Failure(problem, since=now))
            is_news = not failure.is_reported or failure.problem != problem
            if failure.is_reported:
                failure.backoff = min(2 * failure.backoff, MAX_BACKOFF)
            failure.problem, failure.retry_at = problem, now + failure.backoff
            failure.is_reported = now - failure.since >= report_delay
            if failure.is_reported and is_news:
                log.warning("%s", problem.facts)
        else:
            self._failures.pop(key, None)

    def retry_now(self) -> None:
        """A network has come or gone, which may have ended a conflict."""
        for failure in self._failures.values():
            failure.retry_at = 0

    def end_pass(self) -> float | None:
        """Forget the networks that needed no work. Returns the seconds until the next retry, if any."""
        self._failures = {key: failure for key, failure in self._failures.items() if key in self._attempted}
        self._attempted.clear()
        now = time.monotonic()
        return min((max(failure.retry_at - now, 0) for failure in self._failures.values()), default=None)

    def problems(self) -> list[Problem]:
        return [failure.problem for failure in self._failures.values() if failure.is_reported]
