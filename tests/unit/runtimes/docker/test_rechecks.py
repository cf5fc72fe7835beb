"""When the checks for Docker run."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from tulle.errors import UserError
from tulle.host.concurrency import checks as module
from tulle.runtimes.docker.client import EngineUnreachable
from tulle.runtimes.docker.rechecks import Rechecks


class Check:
    """Records its calls. Each takes one of the ``results``, and raises it if it is an error."""

    def __init__(self, *results: float | Exception) -> None:
        self.results = list(results)
        self.seen: list[str] = []
        self.may_end, self.finished = asyncio.Event(), asyncio.Event()
        self.may_end.set()

    async def __call__(self, ident: str) -> float | None:
        self.seen.append(ident)
        await self.may_end.wait()
        if not self.results:
            self.finished.set()
            return None
        if isinstance(result := self.results.pop(0), Exception):
            raise result
        return result


@pytest.fixture
async def rechecks() -> AsyncIterator[Rechecks]:
    made = Rechecks("the container")
    yield made
    await made.stop()


async def rest() -> None:
    """Let all that can happen at once happen."""
    for _ in range(20):
        await asyncio.sleep(0)


async def test_all_requests_during_a_check_cause_one_more_check(rechecks: Rechecks) -> None:
    check = Check()
    check.may_end.clear()
    for _ in range(100):
        rechecks.request(check, "web")
        await rest()
    assert check.seen == ["web"]
    check.may_end.set()
    await rest()
    assert check.seen == ["web", "web"]


async def test_a_check_that_waits_delays_no_other(rechecks: Rechecks) -> None:
    check = Check()
    check.may_end.clear()
    rechecks.request(check, "web")
    rechecks.request(check, "db")
    await rest()
    assert check.seen == ["web", "db"]


async def test_a_check_is_repeated_when_it_asks_for_that_or_after_a_request(rechecks: Rechecks) -> None:
    check = Check(0, 3600)
    rechecks.request(check, "web")
    await rest()
    assert len(check.seen) == 2
    rechecks.request(check, "web")
    await rest()
    assert len(check.seen) == 3


async def test_a_check_is_retried_until_it_succeeds_and_each_error_is_logged_once(
    rechecks: Rechecks, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "RETRY_DELAY", 0.001)
    check = Check(UserError("busy"), UserError("busy"), EngineUnreachable("socket", "it ended"), KeyError())
    rechecks.request(check, "web")
    await check.finished.wait()
    assert [(one.getMessage(), bool(one.exc_info)) for one in caplog.records] == [
        ("the container web is not up to date; trying again: busy", False),
        ("internal error: the container web is not up to date; trying again", True),
    ]


async def test_nothing_is_checked_after_the_end(rechecks: Rechecks) -> None:
    check = Check()
    await rechecks.stop()
    rechecks.request(check, "web")
    await rest()
    assert check.seen == []
