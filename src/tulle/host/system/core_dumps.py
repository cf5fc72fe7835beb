"""Keeps the daemon's memory, which has the host key, the password and session keys, out of core dumps."""

import logging
import resource
from pathlib import Path

log = logging.getLogger(__name__)


def forbid_core_dumps() -> None:
    """Limit core dumps to size 0, and also exclude all memory from them with ``coredump_filter``.

    The limit alone is not enough: the kernel ignores it if it pipes dumps to a process such as apport
    (``do_coredump`` in Linux 6.12's fs/coredump.c).
    """
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    try:
        Path("/proc/self/coredump_filter").write_text("0")
    except OSError as error:  # a kernel without core dumps lacks the file
        log.debug("the filter for core dumps cannot be set: %s", error)
