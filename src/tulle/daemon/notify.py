"""Tells systemd the daemon's state: ready, still starting, or alive (sd_notify, WatchdogSec).

Without systemd, nothing is sent. A daemon that hangs stops reporting, and systemd starts it again.
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import Callable

log = logging.getLogger(__name__)

EXTENSION = 60.0
"""Seconds that systemd waits for the next report during the start."""
START_TIMEOUT = 900.0
"""Seconds after which the start counts as hanging, whatever the daemon does."""
_SEND_TIMEOUT = 5.0


def notify(state: str) -> None:
    """Send ``state`` ("READY=1", "STOPPING=1") to the supervisor named in NOTIFY_SOCKET, if there is one."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as channel:
        channel.settimeout(_SEND_TIMEOUT)
        try:
            channel.sendto(state.encode(), address)
        except OSError as error:
            log.warning("systemd cannot be told %s: %s", state, error)


async def report_life(ready: asyncio.Event, works: Callable[[], bool]) -> None:
    """Tell systemd that the daemon starts, and later that it is alive; forever.

    ``works`` returns whether the threads of the event loop have made progress since the last call.
    """
    until = time.monotonic() + START_TIMEOUT
    while not ready.is_set():
        try:
            async with asyncio.timeout(EXTENSION / 4):
                await ready.wait()
        except TimeoutError:
            if works() and time.monotonic() < until:
                notify(f"EXTEND_TIMEOUT_USEC={EXTENSION * 1e6:.0f}")
    limit = _watchdog_seconds()
    while limit is not None:
        if works():
            notify("WATCHDOG=1")
        await asyncio.sleep(limit / 4)


def notify_failure(reason: str) -> None:
    """Tell systemd why the daemon exits; ``tulle enable`` and ``systemctl status`` show it."""
    notify(f"STATUS={' '.join(reason.split())}")


def _watchdog_seconds() -> float | None:
    """Seconds without a report after which systemd kills the daemon; None: it does not."""
    text = os.environ.get("WATCHDOG_USEC", "")
    of_other = os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid())
    return int(text) / 1e6 if text.isdecimal() and int(text) and not of_other else None
