"""A blocking netlink socket and the message framing, on which tulle's netlink clients build."""

import errno
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Self

from tulle.host.netlink.notifications import attributes, numbered_messages

ACK, DUMP = 0x4, 0x300
"""Request flags: ``ACK`` to read one object or make a change, ``DUMP`` to read a list."""
NESTED = 0x8000
"""Flag of an attribute that contains attributes."""

_REQUEST = 0x1
_LIST_CHANGED = 0x10  # NLM_F_DUMP_INTR
_ERROR, _DONE = 2, 3
_SOL_NETLINK, _CAP, _EXPLAIN = 270, 10, 11
"""Socket options. With NETLINK_CAP_ACK, an error message does not repeat the request, which can be longer
than the socket's queue. With NETLINK_EXT_ACK, it has a text that explains the error.
"""
_EXPLAINED, _CAPPED = 0x200, 0x100
"""Flags of an error. ``_EXPLAINED``: it has a text. ``_CAPPED``: it repeats only the request's header."""
_TEXT = 1  # NLMSGERR_ATTR_MSG
_HEADER, _ATTRIBUTE = struct.Struct("=IHHII"), struct.Struct("=HH")
_TIMEOUT = struct.pack("@ll", 60, 0)
"""A ``struct timeval``: the longest wait for a response. A response is normally there immediately, because
the kernel executes a request during ``send``.
"""
_BUFFER_SIZE = 1 << 18
_ATTEMPTS = 100
"""How often a dump is tried if its list keeps changing meanwhile, as the routes of some routers do."""


class KernelRefused(OSError):
    """The kernel refused a request; ``strerror`` is its own explanation, if it gave one."""


class NetlinkSocket:
    """Sends requests to one netlink family, and collects the kernel's responses.

    It belongs to the network namespace of the thread that created it. Raises OSError.
    """

    def __init__(self, family: int) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, family)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _TIMEOUT)
        self._socket.setsockopt(_SOL_NETLINK, _EXPLAIN, 1)
        self._socket.setsockopt(_SOL_NETLINK, _CAP, 1)
        self._socket.bind((0, 0))
        self._sequence = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        self._socket.close()

    def request(self, kind: int, flags: int, body: bytes) -> list[tuple[int, bytes]]:
        """Send a request with ``ACK`` or ``DUMP``. Returns the type and body of each message of the response.

        A dump is repeated if the kernel reports that the list has changed during it. Raises KernelRefused.
        """
        for _ in range(_ATTEMPTS):
            self._sequence += 1
            self._socket.send(encode(kind, flags, self._sequence, body))
            with suppress(InterruptedError):
                return list(self._responses())
        raise OSError(errno.EAGAIN, "a list of the kernel changes too often to be read")

    def _responses(self) -> Iterator[tuple[int, bytes]]:
        """The responses to the last request. Raises InterruptedError at the end if the list has changed."""
        changed = False
        while True:
            for kind, flags, sequence, body in self._receive():
                if sequence != self._sequence:
                    continue
                changed |= bool(flags & _LIST_CHANGED)
                if kind not in (_ERROR, _DONE):
                    yield kind, body
                elif refusal := refusal_in(kind, flags, body):
                    raise refusal
                elif changed:
                    raise InterruptedError
                else:
                    return

    def _receive(self) -> Iterator[tuple[int, int, int, bytes]]:
        return numbered_messages(self._read())

    def _read(self) -> bytes:
        try:
            return self._socket.recv(_BUFFER_SIZE)
        except BlockingIOError:
            raise TimeoutError(errno.ETIMEDOUT, "the kernel does not answer") from None


def refusal_in(kind: int, flags: int, body: bytes) -> KernelRefused | None:
    """The error in an acknowledgement, or in the message that ends a dump; None for success."""
    # The body has the negative errno, then the repeated request, then attributes with the kernel's text.
    code = -struct.unpack_from("=i", body)[0]
    if not code:
        return None
    if kind == _DONE:
        echoed = 0  # the bytes of the request that the kernel repeats
    elif flags & _CAPPED:
        echoed = _HEADER.size
    else:
        echoed = int.from_bytes(body[4:8], "little")  # the whole request, which begins with its length
    attributes_at = 4 + ((echoed + 3) & ~3)  # aligned to 4 bytes
    rest = body[attributes_at:] if flags & _EXPLAINED else b""
    text = dict(attributes(rest)).get(_TEXT, b"").rstrip(b"\0").decode(errors="replace")
    return KernelRefused(code, text or os.strerror(code))


def encode(kind: int, flags: int, sequence: int, body: bytes) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, flags | _REQUEST, sequence, 0) + body


def attribute(kind: int, content: bytes) -> bytes:
    """An attribute, padded to a multiple of four bytes. Raises ValueError if it is too long."""
    size = len(content) + 4
    if size > 0xFFFF:
        raise ValueError("too much for one message to the kernel")
    return _ATTRIBUTE.pack(size, kind) + content + bytes(-size % 4)


def name_bytes(name: str) -> bytes:
    """The content of an attribute with a name."""
    return name.encode() + b"\0"
