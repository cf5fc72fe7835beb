"""Checks that the machine is idle, because other work changes even the ratios."""

import os
import time
from pathlib import Path

MAX_CORES = 0.15


def is_idle(max_cores: float = MAX_CORES, seconds: float = 3, attempts: int = 20) -> bool:
    """Whether the load is low for ``seconds``. It retries, because the kernel takes some time to remove the
    namespaces of a lab."""
    return any(_busy_cores(seconds) <= max_cores for _ in range(attempts))


def _busy_cores(seconds: float) -> float:
    before = _busy_seconds()
    time.sleep(seconds)
    return (_busy_seconds() - before) / seconds


def _busy_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(
        int, Path("/proc/stat").read_text().split()[1:9]
    )
    return (user + nice + system + irq + softirq + steal) / os.sysconf("SC_CLK_TCK")
