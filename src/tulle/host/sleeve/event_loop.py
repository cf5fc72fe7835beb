"""An asyncio event loop with a faster path for a few busy sockets.

For each event, asyncio builds two lists and checks all its timers before it waits again. For a single frame
of the sleeve, this takes longer than forwarding the frame. So ``add_reader`` registers a function that the
selector calls itself, whenever its descriptor is readable. The selector returns to asyncio only when another
descriptor is ready, a timer is due, or such a function reports work for the loop.
"""

import asyncio
import math
import select
import selectors
import time
from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import Context
from functools import partial

from tulle.host.concurrency.tasks import log_error
from tulle.host.concurrency.threads import Workers

_MAX_EVENTS = 8
"""Descriptors handled per call; further ones follow in the next call."""

_EARLIER = 0.1
"""Seconds by which a coalesced timer may fire early."""

Serve = Callable[[], bool]
"""Reads what is ready, up to a limit. True if this may have created work or a timer for the loop."""


class DirectSelector(selectors.EpollSelector):
    """An asyncio selector that serves the registered busy descriptors itself, inside ``select``.

    It waits on a second epoll, ``_all``. That contains the busy descriptors, and the base class's epoll,
    which has all of asyncio's own descriptors.
    """

    def __init__(self) -> None:
        super().__init__()
        self._all = select.epoll()
        self._all.register(self.fileno(), select.EPOLLIN)
        self._served: dict[int, Serve] = {}

    def serve(self, descriptor: int, serve: Serve) -> None:
        """Call ``serve`` whenever the descriptor is readable."""
        self._all.register(descriptor, select.EPOLLIN)
        self._served[descriptor] = serve

    def leave(self, descriptor: int) -> None:
        """Undo ``serve``."""
        del self._served[descriptor]
        self._all.unregister(descriptor)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Wait until the loop has something to do, for at most ``timeout`` seconds (None: no limit)."""
        until = None if timeout is None else time.monotonic() + timeout
        while True:
            asyncio_is_ready = loop_has_work = False
            ready = self._all.poll(timeout, _MAX_EVENTS)
            for descriptor, _ in ready:
                serve = self._served.get(descriptor)
                try:
                    if serve is None:
                        asyncio_is_ready = True
                    elif serve():
                        loop_has_work = True
                except Exception as error:
                    log_error("packets were not handled", error)
                    loop_has_work = True
            if asyncio_is_ready:
                return super().select(0)
            if loop_has_work or not ready:
                return []
            if until is not None:
                timeout = until - time.monotonic()
                if timeout <= 0:
                    return []

    def close(self) -> None:
        self._all.close()
        super().close()


class DirectLoop(asyncio.SelectorEventLoop):
    """The event loop of the daemon."""

    def __init__(self) -> None:
        self.direct = DirectSelector()
        self.workers: Workers | None = None
        """The threads for blocking calls that specify no executor; None: asyncio's default executor."""
        super().__init__(self.direct)

    def call_later[*Arguments](
        self,
        delay: float,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """See ``asyncio.loop``. Timers of a second or more are coalesced to full seconds.

        So an idle process wakes up once for all timers in a second. A timer may fire slightly early
        (``_EARLIER``). Otherwise periodic work, which sets its next timer just after a full second, would be
        delayed by a further second each time. ``call_at`` and ``asyncio.timeout`` are exact.
        """
        when = self.time() + delay
        if delay >= 1:
            when = math.ceil(when - _EARLIER)
        return self.call_at(when, callback, *args, context=context)

    def run_in_executor[Result, *Arguments](
        self,
        executor: Executor | None,
        func: Callable[[*Arguments], Result],
        *args: *Arguments,
    ) -> asyncio.Future[Result]:
        if executor is None and self.workers is not None:
            return self.workers.run(partial(func, *args))
        return super().run_in_executor(executor, func, *args)


def add_reader(descriptor: int, serve: Serve) -> Callable[[], None]:
    """Let the running loop call ``serve`` as directly as possible. Returns a function that ends this."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, DirectLoop):
        loop.add_reader(descriptor, serve)
        return lambda: _end(loop, loop.remove_reader, descriptor)
    loop.direct.serve(descriptor, serve)
    return lambda: _end(loop, loop.direct.leave, descriptor)


def _end(loop: asyncio.AbstractEventLoop, end: Callable[[int], object], descriptor: int) -> None:
    if not loop.is_closed():
        end(descriptor)
