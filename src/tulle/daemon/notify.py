"""Sends systemd regular reports that the daemon is still starting, alive (WatchdogSec), or still stopping.

A daemon that hangs stops reporting, and systemd restarts it. That must happen soon, because the DNS queries
of all containers wait meanwhile. But a restart does not help a daemon that is only slow. So while the event
loop waits for a CPU or for the disk, a thread (``SlowLoop``) reports in its place, for up to ``PATIENCE``.
"""

import asyncio
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

from tulle.host.system.service_manager import is_supervised, notify

EXTENSION = 120.0
"""Seconds that systemd waits for the next report during the start and the stop."""
MAX_EXTENDED = 900.0
"""Seconds after which a start or a stop is considered hung, whatever the daemon does."""
PATIENCE = 120.0
"""Seconds for which all threads may be busy, or the event loop may be held up by a slow machine."""
MAX_CPU_TIME = 3.0
"""Seconds of CPU time without a report, after which the event loop is not slow but in an endless loop."""
_LATE_AFTER = 1.5
"""The event loop is late when this many intervals have passed since it last ran."""
_REPORTS = 5
"""The number of reports within the watchdog's timeout or ``EXTENSION``, whichever is shorter."""


async def report_life(ready: asyncio.Event, works: Callable[[], bool]) -> None:
    """Tell systemd that the daemon is alive, and extend its timeouts for the start and the stop.

    Under systemd, this runs until it is cancelled. ``ready`` is set from the end of the start until the stop.
    ``works`` returns whether the worker threads have made progress since its last call.
    """
    if not is_supervised():
        return
    watchdog = _watchdog_seconds()
    interval = min(EXTENSION, watchdog or EXTENSION) / _REPORTS
    began = time.monotonic()
    worked_at = began  # when the worker threads last made progress
    extend_until = began + MAX_EXTENDED  # until when a start or a stop gets more time
    has_started = False
    slow_loop = SlowLoop(interval)
    try:
        if watchdog is not None:
            slow_loop.start()
        while True:
            now = time.monotonic()
            slow_loop.has_run()
            if works():
                worked_at = now
            is_working = now - worked_at < PATIENCE
            if ready.is_set():
                extend_until = now + MAX_EXTENDED  # for the stop, which may begin at any time
                if watchdog is not None and not has_started:
                    _extend_on_slow_machine(watchdog, start_time=now - began)
                has_started = True
                if watchdog is not None and is_working:
                    notify("WATCHDOG=1")
            elif is_working and now < extend_until:  # starting or stopping
                notify(f"EXTEND_TIMEOUT_USEC={EXTENSION * 1e6:.0f}")
            await asyncio.sleep(interval)
    finally:
        slow_loop.stop()


def _extend_on_slow_machine(watchdog: float, start_time: float) -> None:
    """If the start took longer than the watchdog's timeout, raise the timeout to that duration.

    On such a slow machine, a single call can block all threads for longer than the original timeout. The new
    timeout is at most ``PATIENCE``.
    """
    if (timeout := min(start_time, PATIENCE)) > watchdog:
        notify(f"WATCHDOG_USEC={timeout * 1e6:.0f}")


class SlowLoop:
    """A thread that reports to systemd in the event loop's place, while the loop waits for a CPU or the disk.

    Create it in the loop's thread. The loop calls ``has_run`` every ``interval`` seconds; without these
    calls, it is considered late.
    """

    def __init__(self, interval: float) -> None:
        self._interval = interval
        self._cpu_clock = time.pthread_getcpuclockid(threading.get_ident())
        self._stat = Path("/proc/thread-self").resolve() / "stat"
        self._stopped = threading.Event()
        self.has_run()

    def start(self) -> None:
        threading.Thread(target=self._watch, name="watchdog", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def has_run(self) -> None:
        """Note the time, and the CPU time of the loop's thread. One tuple keeps them consistent."""
        self._last_run = time.monotonic(), time.clock_gettime(self._cpu_clock)

    def _watch(self) -> None:
        _, cpu_time = self._last_run
        while not self._stopped.wait(self._interval):
            ran_at, cpu_time_at_run = self._last_run
            previous_cpu_time, cpu_time = cpu_time, time.clock_gettime(self._cpu_clock)
            silent_for = time.monotonic() - ran_at
            if silent_for <= _LATE_AFTER * self._interval:
                continue  # the loop is on time, and reports itself
            if silent_for >= PATIENCE:
                continue  # the loop is considered hung
            has_progressed = cpu_time > previous_cpu_time
            is_spinning = cpu_time >= cpu_time_at_run + MAX_CPU_TIME
            is_starved = has_progressed and not is_spinning
            if is_starved or self._waits_for_disk():
                notify("WATCHDOG=1")

    def _waits_for_disk(self) -> bool:
        """Whether the loop's thread is in uninterruptible sleep (state D in its /proc stat file)."""
        try:
            _, _, after_name = self._stat.read_bytes().rpartition(b")")  # "PID (NAME) STATE ..."
            return after_name.split()[0] == b"D"
        except OSError:  # this host is short of file descriptors or memory, which is not a hang either
            return True


def notify_failure(reason: str) -> None:
    """Tell systemd why the daemon exits; ``tulle up`` and ``systemctl status`` show it."""
    notify(f"STATUS={' '.join(reason.split())}")


def _watchdog_seconds() -> float | None:
    """Seconds without a report after which systemd kills the daemon; None if it has no watchdog."""
    text = os.environ.get("WATCHDOG_USEC", "")
    is_for_other_pid = os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid())
    return int(text) / 1e6 if text.isdecimal() and int(text) and not is_for_other_pid else None
