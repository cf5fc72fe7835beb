"""Gives the daemon precedence over containers when CPUs or memory are short.

The traffic of all containers may go through it. Without precedence, a few busy containers delay its responses
to other hosts, which then look for other paths.
"""

import logging
import os
from pathlib import Path

log = logging.getLogger(__name__)

NICE = -5
"""With a lower value, the daemon responds sooner under load, but takes more CPU time from other processes."""
OOM_SCORE = -500
"""As for the Docker engine (``OOMScoreAdjust`` in moby 28's docker.service): the kernel kills containers
first."""


def raise_priority() -> None:
    """For this process and its later threads, as far as it has the right to do so.

    A higher priority from kubelet or systemd stays.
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
    """The present value is the file's last word, as in "/autogroup-7 nice 0". Outside of an autogroup, that
    file is empty."""
    file = Path("/proc/self", setting)
    if any(int(present) > value for present in file.read_text().split()[-1:]):
        file.write_text(str(value))
