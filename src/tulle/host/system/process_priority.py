"""Gives the daemon precedence over containers when CPUs or memory are short.

The traffic of all containers may go through the daemon. Without precedence, a few busy containers delay its
responses to other hosts, which then look for other paths.
"""

import logging
import os
from pathlib import Path

log = logging.getLogger(__name__)

NICE = -5
"""With a lower value, the daemon responds sooner under load, but takes more CPU time from other processes."""
OOM_SCORE = -500
"""Makes the kernel kill containers before the daemon when memory runs out. The Docker engine has the same
value (``OOMScoreAdjust`` in moby 28's docker.service).
"""


def raise_priority() -> None:
    """Raise the priority of this process and its later threads, as far as the process is permitted to.

    If kubelet or systemd has already set a higher priority, that stays.
    """
    try:
        nice = min(NICE, os.getpriority(os.PRIO_PROCESS, 0))
        os.setpriority(os.PRIO_PROCESS, 0, nice)
        _lower("autogroup", nice)
    except OSError as error:
        log.debug("the daemon keeps the normal priority: %s", error)
    try:
        _lower("oom_score_adj", OOM_SCORE)
    except OSError as error:
        log.debug("the daemon is not kept when memory is short: %s", error)


def _lower(setting: str, value: int) -> None:
    """Write a value to a file in /proc/self, if it is lower than the current value.

    The current value is the file's last word, as in "/autogroup-7 nice 0". If the process is in no autogroup,
    that file is empty, and nothing is written.
    """
    file = Path("/proc/self", setting)
    if any(int(present) > value for present in file.read_text().split()[-1:]):
        file.write_text(str(value))
