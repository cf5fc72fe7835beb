"""Schedules reconciliation: all work that compares the desired with the actual state, and corrects it.

An event never carries the change itself. It only requests a ``Check``, whose work then reads the current
state. So lost, late and repeated events do no harm.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable

from tulle.host.concurrency import failures
from tulle.host.concurrency.tasks import log_error
from tulle.problems import Code

log = logging.getLogger(__name__)

RETRY_DELAY = 2.0
"""Seconds until failed or unfinished work is tried again."""
REPORT_DELAY = 30.0
"""Seconds for which a check must keep failing before ``status`` reports it."""
_LONG_PAUSE = 2.0
"""A pause of at least this many seconds ends at a whole second of the clock; see ``Check._wait``."""

Work = Callable[[], Awaitable[float | None] | float | None]
"""The function that a check calls. It returns the seconds until its next call, or None if it is done."""


class Check:
    """A reconcile loop with debouncing and backoff. While ``run`` runs, it calls ``work``:

    - after a ``request``. It first waits ``debounce`` seconds for further changes, and until ``pace`` seconds
      have passed since the last call. All requests that arrive during a call together cause one more call.
    - every ``every`` seconds, if that is set.
    - after the delay that ``work`` has returned.
    - after an error. The pause begins at ``RETRY_DELAY``, and doubles up to ``longest`` seconds.

    ``what`` names the check in the log. A repeated error is logged once, and reported in ``status`` after
    ``REPORT_DELAY``. Errors of the ``expected`` types are retried too, but only logged at debug level.

    The loop alternates between three states: it waits for ``_due``, then for ``_debounced`` if there was a
    request, and then it calls ``work``.
    """

    phase = 0.0
    """The fraction of a second at which long pauses end. Each daemon sets its own, so that several daemons on
    one machine do not wake together.
    """

    def __init__(
        self,
        what: str,
        work: Work,
        every: float | None = None,
        *,
        debounce: float = 0.0,
        pace: float = 0.0,
        longest: float = RETRY_DELAY,
        expected: tuple[type[Exception], ...] = (),
    ) -> None:
        self._what, self._work, self._expected = what, work, expected
        self._every, self._debounce, self._pace, self._longest = every, debounce, pace, longest
        self._due = asyncio.Event()
        """Set by a request or a timer; ends the wait between two calls."""
        self._debounced = asyncio.Event()
        """Set by a timer or by ``catch_up``; ends the debouncing that follows a request."""
        self._requested = False  # whether a request has arrived since the last call began
        self._is_running = False
        self._waiters: list[asyncio.Future[bool]] = []
        """The callers of ``catch_up``. Each waits for a call of ``work`` that begins after its request."""
        self.was_requested = False
        """Whether a request has caused the current call of ``work``, and not only a timer."""
        self.error = ""
        """Why the last call failed; "" if it succeeded."""
        self._failing_since: float | None = None

    def request(self, *_cause: object) -> None:
        """Request a call of ``work``. The arguments are ignored, so that this can be any event's callback."""
        self._requested = True
        self._due.set()

    async def catch_up(self) -> bool:
        """Request a call of ``work`` without debouncing, and wait for its end. An API handler uses this to
        respond only when the kernel has the change.

        Returns whether the call succeeded; False if ``run`` is not running. Errors are logged and retried,
        not raised.
        """
        if not self._is_running:
            return False
        self._waiters.append(asyncio.get_running_loop().create_future())
        self.request()
        self._debounced.set()
        return await asyncio.shield(self._waiters[-1])

    async def run(self, immediately: bool = True) -> None:
        """Run the loop until it is cancelled. ``immediately``: begin with a call instead of a wait."""
        self._is_running = True
        try:
            if immediately:
                await self.finish()
            while True:
                await self._wait(self._every)
                await self.finish()
        finally:
            self._is_running = False
            self._wake(len(self._waiters), succeeded=False)

    async def finish(self) -> None:
        """Call ``work`` now, and again until it has succeeded and no further call is due.

        This is one round of ``run``. Call it instead of ``run`` for work that needs no permanent loop.
        """
        try:
            await self._repeat()
        finally:
            failures.resolved(self)  # removes this check's error from ``status``, even after a cancellation

    async def _repeat(self) -> None:
        last_error, backoff = "", RETRY_DELAY
        self._failing_since = None
        while True:
            self.was_requested, self._requested = self._requested, False
            self._due.clear()
            waiter_count = len(self._waiters)  # waiters that arrive during this call wait for the next call
            try:
                result = self._work()
                pause = await result if isinstance(result, Awaitable) else result
                last_error, backoff, self.error = "", RETRY_DELAY, ""
                self._failing_since = None
                failures.resolved(self)
            except Exception as error:
                self.error = str(error) or repr(error)
                if repr(error) != last_error:
                    self._log(error)
                self._report(error)
                last_error, pause = repr(error), backoff
                backoff = min(2 * backoff, self._longest)
            self._wake(waiter_count, succeeded=not last_error)
            if pause is None and not self._requested:
                return
            await self._wait(pause)

    def _wake(self, count: int, succeeded: bool) -> None:
        """Give the result of a call to the first ``count`` callers of ``catch_up``."""
        for waiting in self._waiters[:count]:
            waiting.set_result(succeeded)
        del self._waiters[:count]

    async def _wait(self, seconds: float | None) -> None:
        """Wait for a request, but at most ``seconds`` (None: no limit). After a request, also debounce.

        A long pause ends a little early, at a whole second, so that many checks share one wake-up of the
        process. Waking up costs more than most checks.
        """
        loop = asyncio.get_running_loop()
        now, timer = loop.time(), None
        if seconds is not None and seconds >= _LONG_PAUSE:
            whole_second = math.floor(now + seconds - self.phase)
            timer = loop.call_at(whole_second + self.phase, self._due.set)
        elif seconds is not None:
            timer = loop.call_later(seconds, self._due.set)
        try:
            await self._due.wait()
        finally:
            if timer is not None:
                timer.cancel()
        if self._requested and not self._waiters:  # callers of ``catch_up`` must not be delayed
            rest_of_pace = now + self._pace - loop.time()  # ``now`` is about when the last call ended
            await self._debounce_for(max(self._debounce, rest_of_pace))

    async def _debounce_for(self, seconds: float) -> None:
        """Like ``asyncio.sleep``, but ``catch_up`` ends the sleep early."""
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        self._debounced.clear()
        timer = asyncio.get_running_loop().call_later(seconds, self._debounced.set)
        try:
            await self._debounced.wait()
        finally:
            timer.cancel()

    def _report(self, error: Exception) -> None:
        """Show an unexpected error in ``status``, once the check has been failing for ``REPORT_DELAY``."""
        now = asyncio.get_running_loop().time()
        if isinstance(error, self._expected):
            self._failing_since = None
            failures.resolved(self)
        elif self._failing_since is None:
            self._failing_since = now
        elif now - self._failing_since >= REPORT_DELAY:
            failures.report(self, Code.REPAIR_FAILED, f"{self._what} cannot be updated", self.error)

    def _log(self, error: Exception) -> None:
        if isinstance(error, self._expected):
            log.debug("%s is not up to date: %s", self._what, error)
        else:
            log_error(f"{self._what} is not up to date; trying again", error)
