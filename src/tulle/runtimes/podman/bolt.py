"""Reads a value from a Bolt database, in which Podman before 4.8 keeps its containers.

The file is a B+ tree of pages. A value can be a bucket, which is another such tree.
"""

import fcntl
import mmap
import struct
import time
from collections.abc import Sequence
from pathlib import Path

_PAGE = struct.Struct("=8xHH4x")
"""Flags, and the number of elements that follow."""
_META = struct.Struct("=8xI4xQ24xQ")
"""After the header of the first two pages: the size of pages, the root, and the number of the transaction."""
_BRANCH, _LEAF = struct.Struct("=IIQ"), struct.Struct("=4xIII")
"""The distance to the key and its size; then the page below, or the size of the value after the key."""
_BUCKET = struct.Struct("=Q8x")
"""Its root; 0: its only page follows."""
_IS_BRANCH = 1
_DEEPEST = 32
_PAUSE = 0.005


def read_value(file: Path, keys: Sequence[bytes], timeout: float) -> bytes | None:
    """The value of the last key, in the buckets of the others. Blocking. Raises OSError and ValueError."""
    with file.open("rb") as opened:
        _wait_for_writer(opened.fileno(), timeout)
        with mmap.mmap(opened.fileno(), 0, prot=mmap.PROT_READ) as data:
            try:
                return _value(data, keys)
            except struct.error as error:
                raise ValueError(f"{file} is damaged") from error


def _wait_for_writer(descriptor: int, timeout: float) -> None:
    end = time.monotonic() + timeout
    while True:
        try:
            return fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() > end:
                raise
            time.sleep(_PAUSE)


def _value(data: mmap.mmap, keys: Sequence[bytes]) -> bytes | None:
    size = _META.unpack_from(data, _PAGE.size)[0]
    metas = (_META.unpack_from(data, start + _PAGE.size) for start in (0, size))
    page = size * max(metas, key=lambda meta: meta[2])[1]
    for key in keys[:-1]:
        if (bucket := _find(data, size, page, key)) is None:
            return None
        page = size * _BUCKET.unpack_from(data, bucket.start)[0] or bucket.start + _BUCKET.size
    found = _find(data, size, page, keys[-1])
    return None if found is None else data[found]


def _find(data: mmap.mmap, size: int, page: int, key: bytes) -> slice | None:
    """Where the value of a key is, in the tree that begins at the offset ``page``."""
    for _ in range(_DEEPEST):
        flags, count = _PAGE.unpack_from(data, page)
        element, below = _BRANCH if flags & _IS_BRANCH else _LEAF, None
        for at in range(page + _PAGE.size, page + _PAGE.size + count * element.size, element.size):
            distance, length, last = element.unpack_from(data, at)
            end = at + distance + length
            there = data[at + distance : end]
            if element is _LEAF and there == key:
                return slice(end, end + last)
            if element is _BRANCH and there <= key:
                below = last
        if below is None:
            break
        page = size * below
    return None
