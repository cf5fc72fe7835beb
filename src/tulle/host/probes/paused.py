"""Finds out whether the processes in this network namespace are paused.

Probes cannot show that: the kernel still replies to pings and accepts connections for them.
"""

import os
from pathlib import Path

from tulle.host.system.paths import path_exists
from tulle.host.system.processes import processes_in

_CGROUPS = Path("/sys/fs/cgroup")


def is_paused() -> bool:
    """Whether there are processes, and all are frozen, as by ``docker pause``, or stopped by a signal."""
    found = False
    for process in processes_in(os.stat("/proc/thread-self/ns/net")):
        if not _is_stopped(process):
            return False
        found = True
    return found


def _is_stopped(process: Path) -> bool:
    try:
        state = process.joinpath("stat").read_bytes().rpartition(b")")[2].split()[0]
        groups = os.fsdecode(process.joinpath("cgroup").read_bytes()).splitlines()
        return state == b"T" or any(map(_is_frozen, groups))
    except OSError:  # it has exited
        return False


def _is_frozen(line: str) -> bool:
    """Whether the cgroup in this line of /proc/PID/cgroup is frozen, in cgroup v2 or by v1's ``freezer``."""
    _, controllers, path = line.split(":", 2)
    if controllers == "freezer":
        return _read(_CGROUPS / "freezer" / path[1:] / "freezer.state").startswith("FROZEN")
    places = (_CGROUPS, _CGROUPS / "unified") if not controllers else ()  # v2 lists no controllers
    return any("frozen 1" in _read(place / path[1:] / "cgroup.events") for place in places)


def _read(file: Path) -> str:
    return file.read_text() if path_exists(file) else ""
