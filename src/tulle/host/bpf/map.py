"""Reads and writes eBPF maps with typed keys and values."""

import ctypes
import errno
import os
import struct
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any

from tulle.host.bpf.libbpf import libbpf

_BATCH, _BATCH_BYTES = 4096, 1 << 20
"""The limits of one batch lookup, in entries and in bytes of values. Without the byte limit, clearing the
buffer for 4096 of the largest values would take 20 ms.
"""
_PER_CPU_ALIGNMENT = 8
_RETRIES = 100
_RETRY_PAUSE = 0.0003
"""Seconds between writes after ENOMEM. Some kernels allocate only at the next timer tick, up to
10 ms later.
"""


@dataclass(frozen=True)
class Codec[T]:
    """Encodes keys or values in ``size`` bytes."""

    size: int
    pack: Callable[[T], bytes]
    unpack: Callable[[bytes], T]


def number[T](code: str, kind: Callable[[int], T]) -> Codec[T]:
    """The codec for a number with this format code of ``struct``."""
    form = struct.Struct(f"={code}")
    return Codec(form.size, form.pack, lambda raw: kind(form.unpack(raw)[0]))


def fields[Fields: tuple[Any, ...]](codes: str, kind: Callable[..., Fields]) -> Codec[Fields]:
    """The codec for a tuple whose items have these format codes of ``struct``."""
    form = struct.Struct(f"={codes}")
    return Codec(form.size, lambda value: form.pack(*value), lambda raw: kind(*form.unpack(raw)))


@dataclass(frozen=True)
class Layout[K, V]:
    """How the keys and values of the map ``name`` are encoded."""

    name: str
    key: Codec[K]
    value: Codec[V]


def _split(data: bytes, size: int, count: int) -> Iterator[bytes]:
    return chain.from_iterable(struct.iter_unpack(f"{size}s", data[: size * count]))


class RawMap:
    """Reads and writes an eBPF map through its file descriptor, with keys and values as bytes."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._lib = libbpf()

    def set_raw(self, key: bytes | None, value: bytes) -> None:
        """Write one value. ``key`` is None for a queue, which has no keys.

        After many quick writes, a map that allocates on demand fails with ENOMEM until the kernel has
        allocated more memory. So the write is retried after that error.
        """
        for attempt in range(_RETRIES):
            try:
                self._lib.call("bpf_map_update_elem", self.fd, key, value, 0)
            except OSError as error:
                if error.errno != errno.ENOMEM or attempt == _RETRIES - 1:
                    raise
                time.sleep(_RETRY_PAUSE)
            else:
                return

    def get_raw(self, key: bytes, value_size: int) -> bytes | None:
        """The value; None if there is none. ``value_size`` is the number of bytes that the kernel writes."""
        buffer = ctypes.create_string_buffer(value_size)
        try:
            self._lib.call("bpf_map_lookup_elem", self.fd, key, buffer)
        except FileNotFoundError:
            return None
        return buffer.raw

    def raw_items(self, key_size: int, value_size: int) -> Iterator[tuple[bytes, bytes]]:
        """All entries, thousands per system call.

        This is not a snapshot: the map may change while it is read.
        """
        for count, keys, values in self._batches(key_size, value_size):
            yield from zip(_split(keys, key_size, count), _split(values, value_size, count), strict=True)

    def _batches(self, key_size: int, value_size: int) -> Iterator[tuple[int, bytes, bytes]]:
        """For each system call: the number of entries, their keys and their values."""
        batch = min(_BATCH, _BATCH_BYTES // value_size)
        keys = ctypes.create_string_buffer(key_size * batch)
        values = ctypes.create_string_buffer(value_size * batch)
        cursor = ctypes.create_string_buffer(max(key_size, 8))
        start: ctypes.Array[ctypes.c_char] | None = None
        is_last = False
        while not is_last:
            count = ctypes.c_uint32(batch)
            arguments = (start, cursor, keys, values, ctypes.byref(count), None)
            try:
                self._lib.call("bpf_map_lookup_batch", self.fd, *arguments)
            except FileNotFoundError:  # the end of the map
                is_last = True
            start = cursor
            yield count.value, keys.raw, values.raw


class Map[K, V](RawMap):
    """An open map with typed keys and values. Owns its file descriptor."""

    def __init__(self, fd: int, layout: Layout[K, V]) -> None:
        super().__init__(fd)
        self.layout = layout

    def close(self) -> None:
        """Close the map; the kernel keeps it as long as a program uses it."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    def get(self, key: K) -> V | None:
        raw = self.get_raw(self.layout.key.pack(key), self.layout.value.size)
        return None if raw is None else self.layout.value.unpack(raw)

    def set(self, key: K, value: V) -> None:
        """Write one value. In hash maps the kernel replaces it atomically, in arrays byte by byte."""
        self.set_raw(self.layout.key.pack(key), self.layout.value.pack(value))

    def delete(self, key: K) -> bool:
        """Delete an entry; returns False if it did not exist."""
        try:
            self._lib.call("bpf_map_delete_elem", self.fd, self.layout.key.pack(key))
        except FileNotFoundError:
            return False
        return True

    def items(self) -> Iterator[tuple[K, V]]:
        """All entries; see ``raw_items``."""
        for key, value in self.raw_items(self.layout.key.size, self.layout.value.size):
            yield self.layout.key.unpack(key), self.layout.value.unpack(value)

    def count(self) -> int:
        """The number of entries, without decoding them."""
        return sum(count for count, _, _ in self._batches(self.layout.key.size, self.layout.value.size))

    def used_items(self) -> Iterator[tuple[K, V]]:
        """The entries whose values are not all zeros. An array has thousands of entries, but few are used."""
        unused = bytes(self.layout.value.size)
        for key, value in self.raw_items(self.layout.key.size, self.layout.value.size):
            if value != unused:
                yield self.layout.key.unpack(key), self.layout.value.unpack(value)

    def keys(self) -> Iterator[K]:
        """All keys, with one system call for each.

        Use this instead of ``items`` for LPM tries, which have no batch lookup before Linux 5.16
        (``map_lookup_batch`` in kernel/bpf/lpm_trie.c).
        """
        key, size = None, self.layout.key.size
        while True:
            following = ctypes.create_string_buffer(size)
            try:
                self._lib.call("bpf_map_get_next_key", self.fd, key, following)
            except FileNotFoundError:  # the end of the map
                return
            key = following
            yield self.layout.key.unpack(key.raw)


class PerCpuMap[K, V](Map[K, V]):
    """A map with one value per CPU: read it with ``per_cpu``."""

    def per_cpu(self, key: K) -> list[V]:
        size = self.layout.value.size
        stride = -(-size // _PER_CPU_ALIGNMENT) * _PER_CPU_ALIGNMENT  # the size, rounded up
        cpus = self._lib.call("libbpf_num_possible_cpus")
        raw = self.get_raw(self.layout.key.pack(key), stride * cpus) or b""
        return [self.layout.value.unpack(raw[at : at + size]) for at in range(0, len(raw), stride)]
