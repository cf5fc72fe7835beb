"""Lists of the kernel that change while they are read."""

import socket
import struct
from collections.abc import Callable

import pytest

from tulle.host.netlink.netlink_socket import DUMP, NetlinkSocket, encode

GETADDR, NEWADDR, DONE, CHANGED = 22, 20, 3, 0x10


class Kernel(NetlinkSocket):
    """``is_changed`` tells for each request whether its list has changed meanwhile."""

    def __init__(self, is_changed: Callable[[int], bool]) -> None:
        super().__init__(socket.NETLINK_ROUTE)
        self._is_changed = is_changed

    def _read(self) -> bytes:
        number = self._sequence
        flags = CHANGED if self._is_changed(number) else 0
        address = encode(NEWADDR, flags, number, bytes([number % 256]) * 8)
        return address + encode(DONE, flags, number, struct.pack("=i", 0))


def test_a_list_that_has_changed_is_requested_again() -> None:
    with Kernel(lambda number: number < 3) as kernel:
        assert kernel.request(GETADDR, DUMP, bytes(8)) == [(NEWADDR, bytes([3]) * 8)]


def test_a_list_that_always_changes_is_an_error_and_does_not_hang() -> None:
    with Kernel(lambda _: True) as kernel, pytest.raises(OSError, match="changes too often"):
        kernel.request(GETADDR, DUMP, bytes(8))
