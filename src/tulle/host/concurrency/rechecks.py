"""Runs a separate retry loop (``Check``) for each subject, such as one container, until its work is done."""

from collections.abc import Awaitable, Callable, Hashable
from functools import partial

from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import Tasks

MAX_PAUSE = 60.0
"""The longest pause after errors, in seconds."""


class Rechecks:
    """Runs one ``Check`` for each distinct pair of function and arguments that is passed to ``request``. A
    check is removed when its work has succeeded and no further call is due.

    ``what`` names the checks in the log and in ``status``. ``expected``: errors that are retried without
    being reported.
    """

    def __init__(self, what: str, expected: tuple[type[Exception], ...] = ()) -> None:
        self._what = what
        self._expected = expected
        self._checks: dict[Hashable, Check] = {}
        self._tasks = Tasks()
        self._stopped = False

    def request[*About](self, work: Callable[[*About], Awaitable[float | None]], *about: *About) -> None:
        """Call ``work(*about)`` in the background, and retry it with backoff after errors.

        ``work`` returns the seconds until its next call, or None when it is done. Requests with the same
        function and arguments share one loop. All that arrive during a call together cause one more call.
        """
        if (work, about) in self._checks:
            self._checks[work, about].request()
        elif not self._stopped:
            what = " ".join(map(str, [self._what, *about]))
            check = Check(what, partial(work, *about), longest=MAX_PAUSE, expected=self._expected)
            self._checks[work, about] = check
            self._tasks.spawn(self._finish((work, about)))

    def cancel(self) -> None:
        """Cancel all checks, and start no new ones."""
        self._stopped = True
        self._tasks.cancel()

    async def stop(self) -> None:
        """Like ``cancel``, but also wait until the checks have ended."""
        self.cancel()
        await self._tasks.finish()

    async def _finish(self, key: Hashable) -> None:
        await self._checks[key].finish()
        del self._checks[key]
