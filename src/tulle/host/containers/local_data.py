"""Decides which mounts of a container are *local data*, and later whether that data still exists.

Local data is a volume or bind-mounted directory that only this host has. Shared storage such as NFS,
single files, and the system's own directories are not. ``features/claims`` uses the result to tie a service
to the host that has its data. Functions that look at paths are blocking.
"""

import ctypes
import hashlib
import logging
import os
import re
import stat
import struct
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePath

import msgspec
from msgspec import structs

from tulle.host.system.system_calls import call_libc
from tulle.networks.container_reference import is_engine_id
from tulle.resources.containers.record import Location

log = logging.getLogger(__name__)

_SYSTEM_TREES = re.compile(
    r"/(boot|dev|etc|lib|lib64|proc|run(?!/media/)|sys|tmp/\.X11-unix|var/log|var/run"
    r"|usr/(bin|lib|share/(ca-certificates|fonts|zoneinfo))|var/lib/(containerd|dbus|docker/containers))(/|\Z)"
)
_SYSTEM_DIRECTORIES = {"/", "/tmp", "/var/lib/containers", "/var/lib/docker", "/var/lib/docker/volumes"}
"""These and the ``_SYSTEM_TREES`` hold sockets, settings and logs, not a service's data."""
_SHARED_FILE_SYSTEMS = re.compile(
    r"nfs4?|cifs|smb3|ceph|gfs2|ocfs2|lustre|beegfs|gpfs|afs|glusterfs"
    r"|fuse\.(ceph(-fuse)?|gcsfuse|glusterfs|juicefs|mfs|rclone|s3fs|seaweedfs|sshfs)"
)
_ROOTS = ("", "/proc/1/root")
"""The prefixes under which a path of the host is tried: the daemon's own view, and that of process 1.

The views can differ: the daemon has its own /tmp under systemd, and its own root in a container."""
_MAX_ENTRIES = 100
"""``has_files`` examines this many directory entries. With more, it assumes that there are files."""
_PLACEHOLDERS = {".gitignore", ".gitkeep", ".keep"}
"""Files that only make Git keep an empty directory."""
# For statx(2):
_AT_FDCWD = -100
_STATX_BTIME = 0x800  # the bit for the birth time, in the request's mask and in ``stx_mask``
_STATX_SIZE, _BTIME_OFFSET = 256, 80  # the size of ``struct statx``, and the offset of ``stx_btime`` in it


class DataMount(msgspec.Struct, frozen=True, omit_defaults=True):
    """A directory of the host that a container mounts."""

    path: str  # on the host
    volume: str = ""  # the volume's name; "" for a bind mount
    target: str = ""  # the path in the container
    is_empty: bool = False  # it had no files when tulle first saw the container
    is_read_only: bool = False
    is_from_compose: bool = False  # Compose has created the volume, not a user

    @property
    def is_named_volume(self) -> bool:
        return bool(self.volume) and not is_engine_id(self.volume)


def volume_mount(volume: DataMount, driver: str, options: Mapping[str, str]) -> DataMount | None:
    """The directory behind a volume of Docker or Podman. None for plugins, NFS, tmpfs and the like."""
    kind = options.get("type", "")
    if driver not in ("", "local") or kind == "tmpfs" or _SHARED_FILE_SYSTEMS.fullmatch(kind):
        return None
    mount_options = options.get("o", "").split(",")
    is_bind = "bind" in mount_options or "rbind" in mount_options
    return structs.replace(volume, path=options.get("device", volume.path)) if is_bind else volume


def local_data(mounts: Iterable[DataMount], project_directory: str) -> tuple[DataMount, ...]:
    """The mounts that are local data. A missing path is treated as a directory: the engine creates one."""
    found = set()
    for mount in mounts:
        # Volumes and the project's own directories are data even below a system directory. For example, a
        # project may be in /etc/compose/shop.
        is_own = mount.volume or (
            project_directory not in ("", "/") and PurePath(mount.path).is_relative_to(project_directory)
        )
        if not is_own and is_system_directory(mount.path):
            continue
        if _is_shared("", mount.path):  # before ``_find``, which would hang while an NFS server is down
            continue
        root, status = _find(mount.path)
        is_directory = status is None or stat.S_ISDIR(status.st_mode)
        # Test again: a symbolic link may point to shared storage, or the path may exist only in another view.
        if is_directory and not _is_shared(root, _resolved(root, mount.path)):
            found.add(mount)
    return tuple(sorted(found, key=lambda mount: (mount.volume, mount.path)))


def is_system_directory(path: str) -> bool:
    return path in _SYSTEM_DIRECTORIES or bool(_SYSTEM_TREES.match(path))


def has_files(path: str) -> bool:
    """Whether there is a file in a directory, or below it. True if that is not known."""
    root, status = _find(path)
    directories = [root + path] if status is not None else []
    count = 0
    try:
        for directory in directories:  # the list grows during the loop
            with os.scandir(directory) as entries:
                for entry in entries:
                    count += 1
                    if count > _MAX_ENTRIES:
                        return True
                    if entry.is_dir(follow_symlinks=False):
                        directories.append(entry.path)
                    elif entry.name not in _PLACEHOLDERS:
                        return True
    except OSError as error:
        log.debug("the content of %s is not known: %s", path, error)
        return True
    return False


def is_present(path: str) -> bool:
    return _find(path)[1] is not None


def locate(path: str) -> Location | None:
    """Describe a directory, so that it can be recognized later. None if the daemon cannot see the path."""
    root, status = _find(path)
    if status is None:
        return None
    # Hosts from one image have equal inode numbers, so only the birth time tells them apart.
    born = _birth_time(root + path)
    fingerprint = hashlib.sha256(repr((path, status.st_ino, born)).encode()).hexdigest()[:16] if born else ""
    mount_point, _ = _file_system(root, _resolved(root, path))
    return Location(path, mount_point, fingerprint)


def is_deleted(location: Location) -> bool:
    """Whether a directory is known to be gone. False if its disk has failed, or is not mounted."""
    for root in _ROOTS:
        try:
            os.lstat(root + location.path)
        except FileNotFoundError, NotADirectoryError:
            continue
        except PermissionError:
            if root:  # without access to process 1, only the daemon's own view applies
                continue
        except OSError as error:
            log.debug("cannot look at %s: %s", location.path, error)
        return False  # it exists, or that is not known
    # No view has the directory. That proves a deletion only while its file system is mounted.
    return any(location.mount_point in _mounts(root) for root in _ROOTS)


def _find(path: str) -> tuple[str, os.stat_result | None]:
    """The first of the ``_ROOTS`` that has a path of the host, and the path's status; ("", None) if none."""
    for root in _ROOTS:
        try:
            return root, os.stat(root + path)
        except OSError as error:
            log.debug("%s", error)
    return "", None


def _resolved(root: str, path: str) -> str:
    """The path with symbolic links resolved. That is possible only in the daemon's own view (no ``root``)."""
    return path if root else os.path.realpath(path)


def _is_shared(root: str, path: str) -> bool:
    _, kind = _file_system(root, path)
    return bool(_SHARED_FILE_SYSTEMS.fullmatch(kind))


def _file_system(root: str, path: str) -> tuple[str, str]:
    """The mount point and the type of the file system that has a path."""
    mounts, real = _mounts(root), PurePath(path)
    mount_point = next((str(above) for above in (real, *real.parents) if str(above) in mounts), "/")
    return mount_point, mounts.get(mount_point, "")


def _mounts(root: str) -> dict[str, str]:
    """The type of the file system at each mount point."""
    try:
        text = os.fsdecode(Path("/proc/1/mounts" if root else "/proc/self/mounts").read_bytes())
    except OSError as error:
        log.debug("the mounts are not known: %s", error)
        return {}
    rows = (line.split(" ") for line in text.split("\n") if line)
    return {_unescaped(row[1]): row[2] for row in rows}  # a row is: device, mount point, type, ...


def _unescaped(mount_point: str) -> str:
    """Decode the octal escapes with which /proc writes spaces and the like."""
    return re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), mount_point)


def _birth_time(path: str) -> tuple[int, ...]:
    """Seconds and nanoseconds, from statx(2). Empty if the file system does not record it."""
    result = ctypes.create_string_buffer(_STATX_SIZE)
    try:
        call_libc("statx", _AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, result)
    except OSError as error:
        log.debug("the birth time of %s is not known: %s", path, error)
        return ()
    (known,) = struct.unpack_from("I", result)  # ``stx_mask``: the fields that the kernel has filled in
    return struct.unpack_from("qI", result, _BTIME_OFFSET) if known & _STATX_BTIME else ()
