"""The C structures for calling ``sendmmsg`` and ``recvmmsg`` through ctypes.

Callers fill the structures once, and reuse them for every call. So a call with many buffers takes no more
time in Python than a call with one buffer.
"""

import ctypes
import errno
import mmap
import os
import socket
import struct
from collections.abc import Sequence
from typing import Any

WORD = ctypes.sizeof(ctypes.c_size_t)


class Vector(ctypes.Structure):
    """``struct iovec``."""

    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


VECTOR = ctypes.sizeof(Vector)


class Header(ctypes.Structure):
    """``struct msghdr``."""

    _fields_ = (
        ("name", ctypes.c_void_p),
        ("name_length", ctypes.c_uint32),
        ("vectors", ctypes.c_void_p),
        ("vector_count", ctypes.c_size_t),
        ("control", ctypes.c_void_p),
        ("control_length", ctypes.c_size_t),
        ("flags", ctypes.c_int),
    )


class Message(ctypes.Structure):
    """``struct mmsghdr``."""

    _fields_ = (("header", Header), ("length", ctypes.c_uint))


CONTROL_HEAD = struct.Struct("@Nii")
"""``struct cmsghdr``."""

_LIBC = ctypes.CDLL(None, use_errno=True)
sendmmsg, _recvmmsg = _LIBC.sendmmsg, _LIBC.recvmmsg
sendmmsg.argtypes = (ctypes.c_int, ctypes.c_void_p, ctypes.c_uint, ctypes.c_int)
_recvmmsg.argtypes = (ctypes.c_int, ctypes.c_void_p, ctypes.c_uint, ctypes.c_int, ctypes.c_void_p)


def recvmmsg(descriptor: int, messages: int, count: int) -> int:
    """Receive up to ``count`` messages without blocking, and return their number. Raises OSError.

    ``messages`` is the memory address of an array of ``Message``.
    """
    received = _recvmmsg(descriptor, messages, count, socket.MSG_DONTWAIT, None)
    if received < 0:
        problem = ctypes.get_errno()
        if problem in (errno.EAGAIN, errno.EINTR):
            return 0
        raise OSError(problem, os.strerror(problem))
    return int(received)


class Memory:
    """A buffer that both sides can use: C code through ``address``, and Python through
    ``data`` or ``view``.
    """

    def __init__(self, size: int) -> None:
        self.data = bytearray(size)
        self.view = memoryview(self.data)
        self.address = address_of(self.data)


def room(size: int) -> memoryview:
    """A buffer of zeros. The kernel allocates each of its pages only when it is first written."""
    return memoryview(mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))


def address_of(data: bytearray | memoryview) -> int:
    """The memory address of ``data``, which must be kept and not resized while the address is used."""
    return ctypes.addressof(ctypes.c_char.from_buffer(data))


def at_word(field: Any) -> int:
    """The offset of a field in a structure, in words."""
    return int(field.offset) // WORD


class Vectors:
    """An array of ``struct iovec`` at ``address``, with one element for each of the buffers ``pieces``.

    One system call fills or sends these buffers in order.
    """

    def __init__(self, pieces: Sequence[memoryview]) -> None:
        self.pieces = pieces
        self._memory = Memory(len(pieces) * VECTOR)
        self.address = self._memory.address
        self._short = 0  # the index of the buffer that ``shorten`` has last cut
        self._words = self._memory.view.cast("L")  # each buffer's address, then its length
        for number, piece in enumerate(pieces):
            self._words[2 * number] = address_of(piece)
            self._words[2 * number + 1] = len(piece)

    def join(self, first: int, count: int) -> bytes:
        """The contents of ``count`` buffers from index ``first`` on. The last of them may be shortened."""
        end = first + count - 1
        return b"".join((*self.pieces[first:end], self.pieces[end][: self._words[2 * end + 1]]))

    def shorten(self, number: int, length: int) -> None:
        """Use only the first ``length`` bytes of this buffer, and all bytes of the others."""
        short = self._short
        self._words[2 * short + 1] = len(self.pieces[short])
        self._words[2 * number + 1] = length
        self._short = number
