"""Waits for a limited time: for a result, or by polling for something that sends no notification."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from typing import overload

from tulle.errors import UserError


@overload
async def wait_until[T](look: Callable[[], Awaitable[T]], seconds: float, pause: float) -> T: ...
@overload
async def wait_until[T](look: Callable[[], T], seconds: float, pause: float) -> T: ...
async def wait_until(look: Callable[[], object], seconds: float, pause: float) -> object:
    """Call ``look`` until its result is true, or ``seconds`` have passed. Returns the last result.

    The last call is made after the deadline, so a process that was stalled does not give up without looking.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while True:
        is_last = loop.time() >= deadline
        seen = look()
        result = await seen if inspect.isawaitable(seen) else seen
        if result or is_last:
            return result
        await asyncio.sleep(pause)


async def within[T](seconds: float, work: Awaitable[T], message: str) -> T:
    """Await ``work`` for at most ``seconds``. After that, raise a UserError (503) with this ``message``."""
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise UserError(message, 503) from None


@asynccontextmanager
async def take_turn(lock: asyncio.Lock, seconds: float) -> AsyncIterator[None]:
    """Hold a lock during the block, but at most ``seconds``. A slower block continues without the lock."""
    await lock.acquire()
    with ExitStack() as turn:
        # The timer or the end of the block closes ``turn``. Only the first of them releases the lock.
        turn.callback(lock.release)
        timer = asyncio.get_running_loop().call_later(seconds, turn.close)
        turn.callback(timer.cancel)
        yield
