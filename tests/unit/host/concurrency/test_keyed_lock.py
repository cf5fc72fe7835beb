"""A lock for each key, which keeps nothing for unused keys."""

import asyncio

from tulle.host.concurrency.keyed_lock import KeyedLock


async def test_the_lock_serializes_one_key_and_not_different_keys() -> None:
    turns, order = KeyedLock(), []
    inside = asyncio.Event()

    async def use(key: str, name: str) -> None:
        async with turns.of(key):
            order.append(f"{name} in")
            await inside.wait()
            order.append(f"{name} out")

    tasks = [asyncio.create_task(use(key, name)) for key, name in (("a", "1"), ("a", "2"), ("b", "3"))]
    await asyncio.sleep(0)
    assert order == ["1 in", "3 in"]
    assert turns.taken("a")
    inside.set()
    await asyncio.gather(*tasks)
    assert order.index("1 out") < order.index("2 in")
    assert not turns.taken("a")
    assert not turns.taken("b")


async def test_a_cancelled_waiter_blocks_no_other() -> None:
    turns = KeyedLock()
    async with turns.of("a"):
        waiting = asyncio.create_task(turns.of("a").__aenter__())
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
    assert not turns.taken("a")
    async with turns.of("a"):
        assert turns.taken("a")
