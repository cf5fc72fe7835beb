"""The status of each network that has failed: its problem, and when it is tried again."""

import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from tulle.errors import StorageError, UserError
from tulle.host.concurrency.checks import REPORT_DELAY, RETRY_DELAY
from tulle.host.concurrency.grace_period import GracePeriod
from tulle.problems import Code, Problem
from tulle.runtimes.docker.client import EngineUnreachable

log = logging.getLogger(__name__)

MAX_BACKOFF = 10.0
"""Seconds. No event reports the end of a cause such as a full disk."""


@dataclass
class _Failure:
    problem: Problem
    backoff: float
    retry_at: float


class NetworkStatus:
    """Keeps the failure of one network from stopping a pass over all networks."""

    def __init__(self) -> None:
        self._failures: dict[str, _Failure] = {}
        self._attempted: set[str] = set()
        self._suspected: dict[str, Problem] = {}
        self._grace_period = GracePeriod(REPORT_DELAY)
        self._lasting: list[Problem] = []

    async def attempt(
        self, key: str, name: str, work: Callable[[], Awaitable[object]], remedy: str = ""
    ) -> None:
        """Do the work for the network ``name``, unless it is backing off. Raises EngineUnreachable."""
        self._attempted.add(key)
        last = self._failures.get(key)
        if last is not None and time.monotonic() < last.retry_at - 1:  # a ``Check`` wakes up that early
            return
        try:
            await work()
        except EngineUnreachable:
            raise
        except (UserError, StorageError) as error:
            facts = f"Docker containers here cannot use tulle's network {name}: {error}"
            problem = Problem(Code.DOCKER_NETWORK_REFUSED, facts, remedy)
            if last is None or last.problem != problem:
                log.warning("%s", facts)
            backoff = RETRY_DELAY if last is None else min(2 * last.backoff, MAX_BACKOFF)
            self._failures[key] = _Failure(problem, backoff, time.monotonic() + backoff)
        else:
            self._failures.pop(key, None)

    def report_if_lasting(self, key: str, problem: Problem) -> None:
        """Report a problem once every pass has found it for ``REPORT_DELAY``."""
        self._suspected[key] = problem

    def retry_now(self) -> None:
        """A network has come or gone, which may have ended a conflict."""
        for failure in self._failures.values():
            failure.retry_at = 0

    def end_pass(self) -> float | None:
        """Forget the networks that needed no work. Returns the seconds until the next retry."""
        self._failures = {key: failure for key, failure in self._failures.items() if key in self._attempted}
        self._attempted.clear()
        self._lasting = [self._suspected[key] for key in sorted(self._grace_period.expired(self._suspected))]
        self._suspected.clear()
        now = time.monotonic()
        return min((max(failure.retry_at - now, 0) for failure in self._failures.values()), default=None)

    def problems(self) -> list[Problem]:
        return [failure.problem for failure in self._failures.values()] + self._lasting
