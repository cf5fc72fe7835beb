"""Checks that the machine is idle, because other work changes even the ratios."""

import os
import time
from pathlib import Path

MAX_CORES = 0.15
_SECONDS, _ATTEMPTS = 3, 10


def is_idle(max_cores: float = MAX_CORES) -> bool:
    """It tries again, because the kernel takes some seconds to remove the namespaces of a lab."""
    return any(_busy_cores() <= max_cores for _ in range(_ATTEMPTS))


def _busy_cores() -> float:
    before = _busy_seconds()
    time.sleep(_SECONDS)
    return (_busy_seconds() - before) / _SECONDS


def _busy_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(
        int, Path("/proc/stat").read_text().split()[1:9]
    )
    return (user + nice + system + irq + softirq + steal) / os.sysconf("SC_CLK_TCK")
