"""Finds the network namespaces that are mounted only outside of the daemon's mount namespace.

A network namespace is bind-mounted on an empty file, which Docker calls a *sandbox file*. The daemon sees
only the empty file in two cases:

- Docker has its own mount namespace, as Ubuntu's snap does.
- The file is below /run/netns, after `ip netns add` of iproute2 7. That command ends the propagation of
  mounts from there to running services (iproute2's commit 82c8b9fe511e).

The daemon then opens the file through a process that has the mount, as /proc/PID/root/PATH. That path is
checked at each use, because an engine can restart while its containers run.
"""

import os
from contextlib import suppress
from functools import cache
from pathlib import Path

from tulle.host.system.processes import PROCESSES

NAMED_NAMESPACES = Path("/run/netns")
_last_root: dict[Path, Path] = {}
"""For each directory of sandbox files, the root directory of the process that had its mounts."""


def mounted(file: Path) -> Path:
    """A path at which a namespace is mounted on ``file``; ``file`` itself if there is no better one."""
    if not is_bare_mount_point(file):
        return file
    directory = file.parent
    if directory.name != "netns":  # both cases have such a directory, as in /run/docker/netns
        return file
    relative = file.resolve().relative_to("/")  # a link such as /var/run would leave the other root
    if directory in _last_root and _is_mounted_in(_last_root[directory], relative):
        return _last_root[directory] / relative
    # Only the view of PID 1 says whether a named namespace exists: other processes may keep a stale mount.
    pids = ["1"] if directory == NAMED_NAMESPACES else filter(str.isdecimal, os.listdir(PROCESSES))
    for pid in sorted(map(int, pids)):
        root = PROCESSES / str(pid) / "root"
        if _is_mounted_in(root, relative):
            _last_root[directory] = root
            return root / relative
    return file


def is_bare_mount_point(file: Path) -> bool:
    """Whether the file exists, but no namespace is mounted on it."""
    try:
        return os.stat(file).st_dev != _namespace_device()
    except OSError:
        return False


def _is_mounted_in(root: Path, relative: Path) -> bool:
    """Whether a trusted process with this ``root`` sees a namespace at the ``relative`` path.

    Only root's processes on the host are trusted, because containers and other users choose their own mounts.
    """
    process, own = root.parent, _own_pid_namespace()
    with suppress(OSError):  # it has exited, or lacks the file
        if os.lstat(root / relative).st_dev == _namespace_device():
            return os.stat(process).st_uid == 0 and os.path.samestat(os.stat(process / "ns/pid"), own)
    return False


def _namespace_device() -> int:
    """The device number of nsfs, the one file system that has the namespaces of all kinds."""
    return _own_pid_namespace().st_dev


@cache
def _own_pid_namespace() -> os.stat_result:
    return os.stat(PROCESSES / "self/ns/pid")
