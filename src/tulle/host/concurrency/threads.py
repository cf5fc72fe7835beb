"""Runs blocking calls in threads. The caller always gets a result or an error, even while this host lacks
memory or threads.

In such a shortage, Python's own thread pools can lose a call: the thread ends, or cannot notify the event
loop, and the caller waits forever (``_worker`` and ``Future._invoke_callbacks`` in Python 3.14's
``concurrent.futures`` only log such errors).

This module detects lost calls. Only the queue or the thread has a strong reference to a ``_Call``. The event
loop has a weak reference (``_PendingResult``), which it checks every second. If that reference is dead and no
outcome has arrived, the call was lost, and fails with ENOMEM.
"""

import asyncio
import errno
import os
import queue
import time
import weakref
from _thread import start_new_thread
from collections.abc import Callable
from typing import Any

Outcome = tuple[Any, BaseException | None]
"""``(result, None)`` if a call has returned, and ``(None, error)`` if it has raised."""

_CHECK_INTERVAL = 1.0
"""Seconds between two checks whether a call still exists."""
_PAUSE = 0.05
"""Seconds until the next attempt while there is no memory."""


class _Call[Result]:
    """A blocking function, and the callback that passes its outcome to the event loop."""

    __slots__ = ("__weakref__", "_deliver", "_work")

    def __init__(self, work: Callable[[], Result], deliver: Callable[[Outcome], object]) -> None:
        self._work = work
        self._deliver = deliver

    def run(self) -> None:
        try:
            outcome: Outcome = (self._work(), None)
        except BaseException as error:
            if error.__traceback__ is not None:
                # Drop this frame from the traceback, where it would keep the ``_Call`` alive.
                error.__traceback__ = error.__traceback__.tb_next
            outcome = (None, error)
        while True:
            try:
                self._deliver(outcome)
                return
            except MemoryError:
                time.sleep(_PAUSE)


class Workers:
    """A pool of threads that take blocking calls from one queue, in their order."""

    def __init__(self, count: int) -> None:
        """Start all threads now, because a shortage may make that impossible later. Raises OSError."""
        self._calls: queue.SimpleQueue[_Call[Any] | None] = queue.SimpleQueue()
        self._ended: queue.SimpleQueue[None] = queue.SimpleQueue()  # gets an item from each thread that ends
        self._thread_count = 0
        self._taken = self._taken_before = 0
        """The number of calls that the threads have taken: until now, and until the last
        call of ``works``.
        """
        self._probe: asyncio.Future[int] | None = None
        """An empty call that ``works`` has queued. It finishes as soon as a thread is free."""
        try:
            for _ in range(count):
                _start(self._serve)
                self._thread_count += 1
        except OSError:
            self.close()
            raise

    def run[Result](self, work: Callable[[], Result]) -> asyncio.Future[Result]:
        return _PendingResult(work, self._calls.put).future

    def works(self) -> bool:
        """Whether the pool makes progress: since ``works`` was last called, a thread was free or took a call.

        All threads may be blocked for a while, for example by DNS lookups, without the pool being stuck.
        """
        was_free = self._probe is None or self._probe.done()
        took_call = self._taken != self._taken_before
        self._taken_before = self._taken
        if was_free:
            self._probe = self.run(int)  # ``int()`` serves as a function that does nothing
        return was_free or took_call

    def close(self) -> None:
        """Finish all calls, and end the threads."""
        for _ in range(self._thread_count):
            self._calls.put(None)
        while self._thread_count:
            self._ended.get()
            self._thread_count -= 1

    def _serve(self) -> None:
        """The loop of each thread: run calls until the queue yields None.

        No error ends the loop. If ``_Call.run`` itself fails, the call is dropped, and its ``_PendingResult``
        reports it as lost.
        """
        failed = False
        while True:
            try:
                if failed:
                    time.sleep(_PAUSE)
                failed = True  # stays set if the call raises, so that the next round pauses
                if not self._run_next():
                    break
                failed = False
            except BaseException:
                continue
        self._ended.put(None)

    def _run_next(self) -> bool:
        """Wait for the next call and run it. Returns False if the thread should end instead."""
        call = self._calls.get()
        if call is None:
            return False
        self._taken += 1
        call.run()
        return True


def run_in_new_thread[Result](work: Callable[[], Result]) -> asyncio.Future[Result]:
    """Run ``work`` in a thread of its own. Raises OSError if none can be started."""
    return _PendingResult(work, lambda call: _start(call.run)).future


def close_in_background(descriptor: int) -> None:
    """Close a packet socket or a TUN device without waiting for the kernel's RCU grace period, which takes
    10 to 30 ms (``packet_release`` in Linux's net/packet/af_packet.c)."""
    if descriptor < 0:  # ``detach`` returns -1 for a socket that is closed already
        return
    try:
        _start(lambda: os.close(descriptor))
    except OSError:  # no thread is available
        os.close(descriptor)


class _PendingResult[Result]:
    """The event loop's side of a call: completes ``future`` with the outcome, or with ENOMEM if
    it is lost.
    """

    __slots__ = ("_loop", "_timer", "_weak_call", "future")

    def __init__(self, work: Callable[[], Result], start: Callable[[_Call[Result]], object]) -> None:
        """``start`` gives the call to a thread. Raises OSError."""
        self._loop = asyncio.get_running_loop()
        self.future: asyncio.Future[Result] = self._loop.create_future()
        call = _Call(work, self._deliver)
        self._weak_call = weakref.ref(call)
        self._timer = self._loop.call_later(_CHECK_INTERVAL, self._check, False)
        try:
            start(call)
        except BaseException:
            self._timer.cancel()
            raise

    def _deliver(self, outcome: Outcome) -> None:
        """Called in the thread."""
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._complete, *outcome)

    def _complete(self, result: Any, error: BaseException | None) -> None:
        self._timer.cancel()
        if self.future.done():
            return
        if error is None:
            self.future.set_result(result)
        else:
            self.future.set_exception(error)

    def _check(self, was_lost: bool) -> None:
        """Fail the future if the call is lost, or else schedule the next check.

        ``was_lost``: the ``_Call`` was already gone at the previous check. A call that has just finished is
        gone too, but its outcome arrives within one interval.
        """
        if self.future.done():
            return
        if was_lost:
            self._complete(None, OSError(errno.ENOMEM, os.strerror(errno.ENOMEM)))
        else:
            self._timer = self._loop.call_later(_CHECK_INTERVAL, self._check, self._weak_call() is None)


def _start(run: Callable[[], None]) -> None:
    """Start a thread. ``threading.Thread.start`` would wait forever if the new thread dies immediately."""
    try:
        start_new_thread(run, ())
    except RuntimeError as error:
        raise OSError(errno.EAGAIN, "this host allows no more threads") from error
