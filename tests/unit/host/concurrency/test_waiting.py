"""Polling ends with the first true result, or with a last look after the deadline."""

from tulle.host.concurrency.waiting import wait_until


async def test_the_first_true_result_is_returned() -> None:
    results = iter([None, "", "found", "too far"])

    async def look() -> str | None:
        return next(results)

    assert await wait_until(look, 60, 0) == "found"


async def test_the_condition_is_checked_once_even_with_a_zero_timeout() -> None:
    assert await wait_until(lambda: "there", 0, 60) == "there"
    assert await wait_until(list, 0, 60) == []
