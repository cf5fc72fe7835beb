"""When checks run. The clock is virtual: it jumps to the next timer."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence

import pytest
from virtual_clock import VirtualLoop

from tulle.host.concurrency import failures
from tulle.host.concurrency.checks import REPORT_DELAY, RETRY_DELAY, Check


class Work:
    """Records when it is called. Each call takes one of the ``results``, and raises it if it is an error."""

    def __init__(self, *results: float | Exception, takes: float = 0.0) -> None:
        self.results, self.takes = list(results), takes
        self.calls: list[float] = []

    async def __call__(self) -> float | None:
        self.calls.append(round(asyncio.get_running_loop().time(), 3))
        await asyncio.sleep(self.takes)
        result = self.results.pop(0) if self.results else None
        if isinstance(result, Exception):
            raise result
        return result


def play(
    check: Check,
    until: float,
    requests: Sequence[float] = (),
    run: Callable[[Check], Coroutine[object, object, None]] = Check.run,
) -> None:
    async def main() -> None:
        running = asyncio.create_task(run(check))
        for at in requests:
            asyncio.get_running_loop().call_at(at, check.request)
        await asyncio.sleep(until)
        running.cancel()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(main())


def test_a_check_runs_immediately_after_requests_and_at_its_interval() -> None:
    work = Work()
    play(Check("it", work, 10), 30, requests=[13])
    assert work.calls == [0, 10, 13, 23]


def test_an_interval_ends_at_a_whole_second_and_never_late() -> None:
    work = Work(takes=0.3)
    play(Check("it", work, 2), 5)
    assert work.calls == [0, 2, 4]


def test_the_first_call_can_wait() -> None:
    work = Work()
    play(Check("it", work, 10), 15, run=lambda check: check.run(immediately=False))
    assert work.calls == [10]


def test_work_that_asks_for_a_time_gets_that_instead_of_the_interval() -> None:
    work = Work(1, 30)
    play(Check("it", work, 10), 45)
    assert work.calls == [0, 1, 31, 41]


def test_all_requests_during_a_call_cause_one_more_call() -> None:
    work = Work(takes=5)
    play(Check("it", work), 100, requests=[1, 2, 3])
    assert work.calls == [0, 5]


def test_requests_wait_for_further_changes_and_keep_their_distance() -> None:
    work = Work()
    play(Check("it", work, debounce=0.2, pace=1), 100, requests=[0.1, 0.5, 7, 7.1])
    assert work.calls == [0, 1, 7.2]


def test_work_knows_whether_only_time_has_passed() -> None:
    seen = []
    check = Check("it", lambda: seen.append(check.was_requested), 10)
    play(check, 25, requests=[12])
    assert seen == [False, False, True, False]


def test_errors_end_nothing_and_each_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """With a traceback only if it is a fault in the code."""
    work = Work(OSError(24, "no files"), OSError(24, "no files"), KeyError(), ZeroDivisionError("ours"))
    play(Check("the list of routes", work, longest=3 * RETRY_DELAY, expected=(KeyError,)), 100)
    assert work.calls == [0, RETRY_DELAY, 3 * RETRY_DELAY, 6 * RETRY_DELAY, 9 * RETRY_DELAY]
    assert [bool(record.exc_info) for record in caplog.records] == [False, True]
    assert all("the list of routes" in record.getMessage() for record in caplog.records)


def test_catch_up_waits_for_a_call_that_began_after_it() -> None:
    work, results = Work(0.5, OSError(), takes=1.0), []
    check = Check("x", work, debounce=30)

    async def catch_up(at: float) -> None:
        await asyncio.sleep(at)
        results.append((await check.catch_up(), round(asyncio.get_running_loop().time(), 3)))

    async def run(check: Check) -> None:
        assert not await check.catch_up(), "it does not run yet"
        running = asyncio.create_task(check.run())
        await asyncio.gather(catch_up(0.5), catch_up(2.5))
        last = asyncio.create_task(catch_up(0))
        await asyncio.sleep(0.5)
        running.cancel()
        await last

    play(check, 10, run=run)
    assert results == [(False, 2.0), (True, 3.5), (False, 4.0)]


@pytest.mark.parametrize(("expected", "counts"), [((), [0, 1, 0]), ((OSError,), [0, 0, 0])])
def test_a_lasting_error_is_a_problem_until_the_work_succeeds(
    expected: tuple[type[Exception], ...], counts: list[int]
) -> None:
    attempts = int(2 * REPORT_DELAY / RETRY_DELAY)
    check = Check("the table", Work(*[OSError("no memory")] * attempts), expected=expected)
    seen = []

    async def run(check: Check) -> None:
        for factor in (0.5, 1.5, 2.5):
            asyncio.get_running_loop().call_at(
                factor * REPORT_DELAY, lambda: seen.append(failures.problems())
            )
        await check.run()

    play(check, 3 * REPORT_DELAY, run=run)
    assert list(map(len, seen)) == counts
    assert all(str(problem) == "the table cannot be updated: no memory" for problem in seen[1])


def test_catch_up_ends_the_debounce_of_an_earlier_request() -> None:
    work = Work()

    async def run(check: Check) -> None:
        running = asyncio.create_task(check.run(immediately=False))
        await asyncio.sleep(5)
        assert await check.catch_up()
        await running

    play(Check("x", work, debounce=30), 100, requests=[1, 10], run=run)
    assert work.calls == [5, 40]
