"""Describes, packs and unpacks the directories that ``project move`` copies. GNU tar does the copying."""

import errno
import hashlib
import os
import stat
import subprocess
import tempfile
import threading
import zlib
from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import IO

from tulle.errors import UserError
from tulle.host.system.system_calls import call_libc

BLOCK = 1 << 20
SYNC_INTERVAL = 1.0
"""Seconds between two syncs of the target's disk during a copy."""
_ZEROS = bytes(BLOCK)
_HOST_SPECIFIC = "security.selinux"
"""This attribute is not copied, because the target's SELinux policy and Docker label the files there."""
_TAR_OPTIONS = (
    "--numeric-owner",
    "--acls",
    "--xattrs",
    "--xattrs-include=*",
    f"--xattrs-exclude={_HOST_SPECIFIC}",
)


def entries(root: str) -> Iterator[tuple[str, os.stat_result]]:
    """The root and all that is below it, in a fixed order, with relative paths. Sockets cannot be copied."""
    pending = ["."]
    while pending:
        path = pending.pop()
        status = os.lstat(full := os.path.normpath(os.path.join(root, path)))
        if stat.S_ISDIR(status.st_mode):
            pending += sorted(os.path.join(path, name) for name in os.listdir(full))
        if not stat.S_ISSOCK(status.st_mode):
            yield path, status


def size(root: str) -> int:
    """The bytes that a directory takes on the disk. Files may come and go meanwhile, as its service runs."""
    total = 0
    for directory, _, names in os.walk(root):
        for path in (directory, *(os.path.join(directory, name) for name in names)):
            with suppress(FileNotFoundError):
                total += os.lstat(path).st_blocks * 512
    return total


def stamp(roots: Iterable[str]) -> str:
    """A hash of the metadata below these directories, by which a move notices that the data was changed.

    Any write changes the hash, because no process can set a file's ctime.
    """
    result = hashlib.sha256()
    for root in roots:
        for path, status in entries(root):
            result.update(repr((path, status.st_ino, status.st_size, status.st_ctime_ns)).encode())
    return result.hexdigest()


def digest(root: str) -> str:
    """A hash by which a copy is verified. It covers content, owners, modes, times, links and attributes."""
    result = hashlib.sha256()
    first_paths: dict[tuple[int, int], str] = {}  # of the files with hard links, by device and inode
    for path, status in entries(root):
        full = os.path.join(root, path)
        facts: list[object] = [path, status.st_mode, status.st_uid, status.st_gid, status.st_rdev]
        if stat.S_ISLNK(status.st_mode):
            facts.append(os.readlink(full))
        elif stat.S_ISREG(status.st_mode):
            # Hard links are described by the first path of their file, whose content is read only once.
            first_path = path
            if status.st_nlink > 1:
                first_path = first_paths.setdefault((status.st_dev, status.st_ino), path)
            content = checksum(full) if first_path == path else 0
            facts += [first_path, status.st_size, status.st_mtime_ns // 10**9, content]
        result.update(repr([*facts, _attributes(full)]).encode())
    return result.hexdigest()


def checksum(path: str) -> int:
    """A CRC of a file's content, which takes no time for holes. The service is down meanwhile, and SSH has
    authenticated the data, so a cryptographic hash is not worth its time."""
    result = offset = 0
    with open(path, "rb", buffering=0) as file:
        # Python allocates the requested length first, and a whole block for each small file is slow.
        length = min(BLOCK, os.fstat(file.fileno()).st_size)
        while True:
            try:
                offset = os.lseek(file.fileno(), offset, os.SEEK_DATA) // BLOCK * BLOCK
            except OSError as error:
                if error.errno == errno.ENXIO:  # there is no more data
                    return result
                raise
            block = os.pread(file.fileno(), length, offset)
            if not _ZEROS.startswith(block):  # a hole may be stored as zeros on the other host
                result = zlib.crc32(block, zlib.crc32(offset.to_bytes(8), result))
            offset += BLOCK


def _attributes(path: str) -> list[tuple[str, bytes]]:
    try:
        names = set(os.listxattr(path, follow_symlinks=False)) - {_HOST_SPECIFIC}
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []
    return [(name, os.getxattr(path, name, follow_symlinks=False)) for name in sorted(names)]


def pack(root: str) -> Iterator[bytes]:
    """A directory as a tar archive. Raises UserError."""
    # Status 1 means that a file has changed meanwhile. The caller learns that from ``stamp``.
    with _tar(root, "--create", "--sparse", "--format=posix", ".", accepted=(0, 1)) as (_, output):
        while block := output.read(BLOCK):
            yield block


def unpack(root: str, archive: Iterable[bytes]) -> None:
    """Extract a tar archive into a directory. Raises UserError."""
    options = "--extract", "--same-owner", "--same-permissions", "--warning=no-timestamp"
    # After a broken pipe, tar has exited, and says why.
    with _syncing(root), _tar(root, *options) as (pipe, _), suppress(BrokenPipeError):
        for block in archive:
            pipe.write(block)
        pipe.flush()


@contextmanager
def _syncing(path: str) -> Generator[None]:
    """Write to the disk during a copy. The kernel would leave gigabytes for the final ``sync``."""
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(SYNC_INTERVAL):
            sync(path)

    with ThreadPoolExecutor(1) as pool:
        synced = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        synced.result()


@contextmanager
def _tar(
    root: str, *options: str, accepted: tuple[int, ...] = (0,)
) -> Generator[tuple[IO[bytes], IO[bytes]]]:
    """The standard input and output of tar. If the block fails, they are closed, which ends tar."""
    words = ["tar", "--directory", root, "--file=-", "--blocking-factor=128", *_TAR_OPTIONS, *options]
    environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"}  # without TAR_OPTIONS
    with tempfile.TemporaryFile() as errors:
        process = subprocess.Popen(
            words,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            env=environment,
            pipesize=BLOCK,
        )
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            yield process.stdin, process.stdout
        finally:
            with suppress(BrokenPipeError):
                process.stdin.close()
            process.stdout.close()
            process.wait()
        if process.returncode not in accepted:
            errors.seek(0)
            raise UserError(errors.readline().decode(errors="replace").strip() or "tar has failed")


def sync(path: str) -> None:
    """Wait until all that was written to the file system with this path is on its disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        call_libc("syncfs", descriptor)
    finally:
        os.close(descriptor)
