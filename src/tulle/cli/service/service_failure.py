"""Asks systemd why the service's daemon is not running, so that ``tulle status`` can say it."""

import os
import time

from tulle.cli.service import service, systemctl
from tulle.cli.session import Session

ATTEMPT_TIMEOUT = 5.0
"""Seconds to wait for the result of an automatic restart. While it is in progress, systemd shows no reason.
"""
_PAUSE = 0.2


def why_not_running(session: Session) -> str:
    """The reason and its remedy; "" if the service is merely stopped, or is not the selected daemon."""
    if os.geteuid() or not service.manages(session):
        return ""
    unit = _properties()
    if unit.get("LoadState") == "masked":
        return f"the daemon is not running: {service.MASKED}"
    if unit.get("ActiveState") not in ("activating", "failed"):
        return ""
    deadline = time.monotonic() + ATTEMPT_TIMEOUT
    while _is_retrying(unit) and time.monotonic() < deadline:
        time.sleep(_PAUSE)
        unit = _properties()
    if reason := _reason(unit):
        return (
            f"the daemon is not running, because the service has failed: {reason}; see `tulle logs`, correct"
            " the cause (`tulle set` changes options), and run `tulle up`"
        )
    return "the daemon is not running yet: the service is starting; try again, or see `tulle logs`"


def _properties() -> dict[str, str]:
    return systemctl.properties("LoadState", "ActiveState", "NRestarts", "Result", "StatusText")


def _is_retrying(unit: dict[str, str]) -> bool:
    """Whether systemd is restarting the failed service, and has no result yet."""
    return unit.get("ActiveState") == "activating" and unit.get("NRestarts", "0") != "0" and not _reason(unit)


def _reason(unit: dict[str, str]) -> str:
    if text := unit.get("StatusText"):
        return text.removesuffix(".")
    result = unit.get("Result", "success")
    return "" if result == "success" else f"systemd reports {result!r}"
