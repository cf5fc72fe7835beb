"""Finds in netlink notifications what other processes have done to host-side veths.

``data`` holds the notifications, and ``with_index`` returns the endpoint of a host-side veth by its ifindex,
or None for other links.
"""

import socket
import struct
import sys
from collections.abc import Callable, Iterator

from tulle.host.netlink.notifications import attributes, messages
from tulle.host.netlink.requests import NEWLINK
from tulle.networks.endpoints import Endpoint

_HEADER = struct.Struct("=B3xiI4x")
"""The family, ifindex and flags of ``struct ifinfomsg``. ``struct tcmsg`` has its ifindex there too."""
_DELQDISC, _DELTFILTER = 37, 45
_LOWER_UP = 0x10000
_CARRIER_UP_COUNT = 47

WithIndex = Callable[[int], Endpoint | None]


def up_counts(data: bytes, with_index: WithIndex) -> Iterator[tuple[Endpoint, int]]:
    """The endpoints whose link is up, each with how often it has come up."""
    for body in (body for kind, body in messages(data) if kind == NEWLINK):
        family, index, flags = _HEADER.unpack_from(body)
        # A bridge reports changes of its ports with the same message type, but the family AF_BRIDGE.
        if family == socket.AF_UNSPEC and flags & _LOWER_UP and (endpoint := with_index(index)):
            count = dict(attributes(body[_HEADER.size :])).get(_CARRIER_UP_COUNT, b"")
            yield endpoint, int.from_bytes(count, sys.byteorder)


def lost_filters(data: bytes, with_index: WithIndex) -> Iterator[Endpoint]:
    """The endpoints whose veth has lost a qdisc or a tc filter."""
    for body in (body for kind, body in messages(data) if kind in (_DELQDISC, _DELTFILTER)):
        if endpoint := with_index(_HEADER.unpack_from(body)[1]):
            yield endpoint
