"""Polls until a condition holds."""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from lab.forking import ForkedProcess

_MIN_INTERVAL = 0.05
SLOWNESS = float(os.environ.get("LAB_SLOWNESS", "3"))
"""How many times longer than on an idle machine everything may take; more in an emulated guest."""


class Polling:
    max_interval = 0.0
    """If set, the interval grows to a tenth of the time waited, up to these seconds."""


def wait_until[T](predicate: Callable[[], T], timeout: float = 20, what: str = "", interval: float = 0) -> T:
    """The first true value of ``predicate()``; an AssertionError after ``timeout`` seconds, with the last.

    An AssertionError (which a failed command is, too) and the TimeoutError of a socket count as "not yet".
    The time is a limit for a broken system, never part of what is tested: give it generously.
    """
    timeout *= SLOWNESS
    began = time.monotonic()
    last: object = None
    while True:
        try:
            value = predicate()
            if value:
                return value
            last = value
        except (AssertionError, TimeoutError) as error:
            last = error
        waited = time.monotonic() - began
        if waited > timeout:
            raise AssertionError(
                f"not within {timeout:g} s: {what or predicate!r}; the last try gave: {last}"
            )
        time.sleep(interval or max(_MIN_INTERVAL, min(waited / 10, Polling.max_interval)))


def freeze(process: subprocess.Popen[str] | ForkedProcess) -> None:
    """Stop a process. Its threads stop one after the other, and until the last has, one may still answer."""
    process.send_signal(signal.SIGSTOP)
    threads = Path(f"/proc/{process.pid}/task")

    def stopped() -> bool:
        try:
            states = [(one / "stat").read_bytes().rpartition(b") ")[2][:1] for one in threads.iterdir()]
        except FileNotFoundError, ProcessLookupError:  # one has just ended
            return False
        return all(state == b"T" for state in states)

    wait_until(stopped, what="every thread stops", interval=0.001)
