"""Reads a value from a Bolt database, in which Podman before 4.8 keeps its containers.

The file is a B+ tree of pages. A value can be a bucket, which is another such tree. The layouts follow
``Page``, ``Meta``, ``InBucket`` and the page elements in bbolt's internal/common.

The structures in the file refer to pages by number. In the functions, ``page`` is a page's byte offset.
A page has this layout, in which each element has the distance from itself to its key:

    header | element 0 | element 1 | ... | key 0, value 0 | key 1, value 1 | ...
"""

import fcntl
import mmap
import struct
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

_PAGE = struct.Struct("=8xHH4x")
"""The header of a page: its flags, and the number of elements that follow."""
_META = struct.Struct("=8xI4xQ24xQ")
"""The content of each of the first two pages: the page size, the root's page number, the transaction ID."""
_BRANCH = struct.Struct("=IIQ")
"""An element of a branch page: the distance to its key, the key's size, and the number of the child page."""
_LEAF = struct.Struct("=4xIII")
"""An element of a leaf page: the distance to its key, the key's size, and the size of the value after it."""
_BUCKET = struct.Struct("=Q8x")
"""The number of a bucket's root page; 0 for an inline bucket, whose only page follows this header."""
_IS_BRANCH = 1
_MAX_DEPTH = 32
_PAUSE = 0.005  # seconds between attempts to lock the file


def read_value(file: Path, keys: Sequence[bytes], timeout: float) -> bytes | None:
    """Read one value; None if it does not exist. Blocking. Raises OSError and ValueError.

    ``keys`` are the names of the nested buckets, followed by the value's key. ``timeout``: the seconds to
    wait while Podman has locked the file.
    """
    with _opened(file, timeout) as data:
        page_size, root = _root(data)
        return _value(data, page_size, root, keys)


def read_bucket(file: Path, path: Sequence[bytes], timeout: float) -> dict[bytes, bytes] | None:
    """The items of a nested bucket; None if it does not exist. Blocking. Raises OSError and ValueError."""
    with _opened(file, timeout) as data:
        page_size, root = _root(data)
        return _contents(data, page_size, root, path)


def read_buckets(
    file: Path, bucket: bytes, keys: Sequence[bytes], inner: bytes, timeout: float
) -> list[tuple[list[bytes], dict[bytes, bytes]]]:
    """For each bucket inside ``bucket``: the values of ``keys``, and the items of its bucket ``inner``.

    A missing value is returned as an empty JSON object. Blocking. Raises OSError and ValueError.
    """
    with _opened(file, timeout) as data:
        page_size, root = _root(data)
        found = []
        outer = _descend(data, page_size, root, [bucket])
        if outer is None:
            return []
        for _, value in _items(data, page_size, outer):
            page = _page_of(data, page_size, value.start)
            values = [_value(data, page_size, page, [key]) or b"{}" for key in keys]
            found.append((values, _contents(data, page_size, page, [inner]) or {}))
        return found


@contextmanager
def _opened(file: Path, timeout: float) -> Iterator[mmap.mmap]:
    with file.open("rb") as opened:
        _wait_for_writer(opened.fileno(), timeout)
        with mmap.mmap(opened.fileno(), 0, prot=mmap.PROT_READ) as data:
            try:
                yield data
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


def _root(data: mmap.mmap) -> tuple[int, int]:
    """The size of pages, and the offset of the outermost tree."""
    page_size = _META.unpack_from(data, _PAGE.size)[0]
    metas = (_META.unpack_from(data, start + _PAGE.size) for start in (0, page_size))
    _, root, _ = max(metas, key=lambda meta: meta[2])  # of the latest transaction
    return page_size, page_size * root


def _page_of(data: mmap.mmap, page_size: int, bucket: int) -> int:
    """The offset of the tree of the bucket at this offset."""
    root: int = _BUCKET.unpack_from(data, bucket)[0]
    inline_page = bucket + _BUCKET.size
    return (page_size * root) or inline_page  # a root of 0 marks an inline bucket


def _descend(data: mmap.mmap, page_size: int, page: int, path: Sequence[bytes]) -> int | None:
    """The offset of the tree of a nested bucket."""
    for key in path:
        if (bucket := _find(data, page_size, page, key)) is None:
            return None
        page = _page_of(data, page_size, bucket.start)
    return page


def _value(data: mmap.mmap, page_size: int, page: int, keys: Sequence[bytes]) -> bytes | None:
    inner = _descend(data, page_size, page, keys[:-1])
    found = None if inner is None else _find(data, page_size, inner, keys[-1])
    return None if found is None else data[found]


def _contents(data: mmap.mmap, page_size: int, page: int, path: Sequence[bytes]) -> dict[bytes, bytes] | None:
    inner = _descend(data, page_size, page, path)
    return None if inner is None else {key: data[value] for key, value in _items(data, page_size, inner)}


def _items(data: mmap.mmap, page_size: int, page: int, depth: int = 0) -> Iterator[tuple[bytes, slice]]:
    """Each key and the position of its value, in the tree that begins at the offset ``page``."""
    if depth == _MAX_DEPTH:
        raise ValueError("the database is damaged")
    for key, value_or_child in _elements(data, page_size, page):
        if isinstance(value_or_child, slice):
            yield key, value_or_child
        else:
            yield from _items(data, page_size, value_or_child, depth + 1)


def _elements(data: mmap.mmap, page_size: int, page: int) -> Iterator[tuple[bytes, slice | int]]:
    """Each key of one page, with its value's position (in a leaf) or its child's offset (in a branch)."""
    flags, count = _PAGE.unpack_from(data, page)
    element = _BRANCH if flags & _IS_BRANCH else _LEAF
    for index in range(count):
        at = page + _PAGE.size + index * element.size
        distance, key_size, size_or_child = element.unpack_from(data, at)
        key_start = at + distance
        key_end = key_start + key_size
        if element is _LEAF:
            yield data[key_start:key_end], slice(key_end, key_end + size_or_child)
        else:
            yield data[key_start:key_end], page_size * size_or_child


def _find(data: mmap.mmap, page_size: int, page: int, key: bytes) -> slice | None:
    """Where the value of a key is, in the tree that begins at the offset ``page``."""
    for _ in range(_MAX_DEPTH):
        below = None
        for stored_key, value_or_child in _elements(data, page_size, page):
            if isinstance(value_or_child, slice):
                if stored_key == key:
                    return value_or_child
            elif stored_key <= key:  # a branch has the first key of each child, in order
                below = value_or_child
        if below is None:
            break
        page = below
    return None
