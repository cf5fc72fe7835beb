"""Tells systemd the daemon's state: ready, still starting or stopping, or alive (sd_notify, WatchdogSec).

Without systemd, nothing is sent. A daemon that hangs stops reporting, and systemd starts it again.
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import Callable

log = logging.getLogger(__name__)

EXTENSION = 120.0
"""Seconds that systemd waits for the next report during the start and the stop."""
MAX_EXTENDED = 900.0
"""Seconds after which a start or a stop is considered hung, whatever the daemon does."""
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
    """Tell systemd that the daemon is alive, and extend its timeouts for the start and the stop; forever.

    ``ready`` is set between the two. ``works`` returns whether the threads of the event loop have made
    progress since the last call.
    """
    watchdog = _watchdog_seconds()
    until = time.monotonic() + MAX_EXTENDED
    while os.environ.get("NOTIFY_SOCKET"):
        if ready.is_set():
            until = time.monotonic() + MAX_EXTENDED
            if watchdog is not None and works():
                notify("WATCHDOG=1")
        elif works() and time.monotonic() < until:
            notify(f"EXTEND_TIMEOUT_USEC={EXTENSION * 1e6:.0f}")
        await asyncio.sleep(min(EXTENSION, watchdog or EXTENSION) / 4)


def notify_failure(reason: str) -> None:
    """Tell systemd why the daemon exits; ``tulle enable`` and ``systemctl status`` show it."""
    notify(f"STATUS={' '.join(reason.split())}")


def _watchdog_seconds() -> float | None:
    """Seconds without a report after which systemd kills the daemon; None: it does not."""
    text = os.environ.get("WATCHDOG_USEC", "")
    of_other = os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid())
    return int(text) / 1e6 if text.isdecimal() and int(text) and not of_other else None
