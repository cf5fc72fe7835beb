"""Reports a daemon that is about to run out of file descriptors."""

import errno
import os
import resource

from tulle.problems import Code, Problem

RESERVE = 32
"""With fewer free descriptors than this, a few concurrent requests would be enough to run out."""


def few_descriptors() -> list[Problem]:
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    try:
        used = len(os.listdir("/proc/self/fd"))
    except OSError as error:
        if error.errno not in (errno.EMFILE, errno.ENFILE):
            raise
        used = limit
    if limit - used >= RESERVE:
        return []
    facts = f"the daemon uses {used} of its {limit} file descriptors, so containers may fail to start"
    return [Problem(Code.LIMIT_REACHED, facts, "raise its limit on open files (`LimitNOFILE` for systemd)")]
