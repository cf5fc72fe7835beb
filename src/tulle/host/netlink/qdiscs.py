"""Changes the queueing disciplines (qdiscs) of network interfaces in the calling thread's namespace. Blocks,
and raises OSError.
"""

import socket
import struct

from tulle.host.netlink.netlink_socket import ACK, NetlinkSocket, attribute, name_bytes
from tulle.host.netlink.requests import CREATE, NEWQDISC, REPLACE

NO_QDISC = "noqueue", "noop"
"""The IFLA_QDISC of a veth without a qdisc, when it is up and when it is down."""
_DELQDISC = 37
_HEADER = struct.Struct("=B3xiIII")
"""``struct tcmsg``: family, ifindex, handle, parent, and a field for filters."""
_ROOT, _HOOKS, _HANDLE = 0xFFFFFFFF, 0xFFFFFFF1, 0x74750000
"""The parents of a link's root qdisc and of ``clsact``, and the handle of tulle's token bucket filter."""
_KIND, _OPTIONS = 1, 2  # attributes of a qdisc (TCA_*)
_PARAMETERS, _RATE_64, _BURST = 1, 4, 6  # options of a token bucket filter (TCA_TBF_*)
_TOKEN_BUCKET = struct.Struct("=xB6xI12xI8x")
"""``struct tc_tbf_qopt``: link layer, bytes per second, and the size of the queue in bytes."""
_ETHERNET, _MAX_32 = 1, 0xFFFFFFFF
_BURST_SECONDS, _QUEUE_SECONDS = 0.1, 0.025  # the burst and the further queue hold this much traffic
_MIN_BURST = 1 << 16
"""Bytes. The kernel drops frames that are larger than the burst."""


def limit_rate(ifindex: int, bits_per_second: int) -> None:
    """Limit what a link sends, with a token bucket filter."""
    rate = max(bits_per_second // 8, 1)
    burst = min(max(int(rate * _BURST_SECONDS), _MIN_BURST), _MAX_32)
    queue = min(burst + int(rate * _QUEUE_SECONDS), _MAX_32)
    options = (
        attribute(_PARAMETERS, _TOKEN_BUCKET.pack(_ETHERNET, min(rate, _MAX_32), queue))
        + attribute(_RATE_64, struct.pack("=Q", rate))
        + attribute(_BURST, struct.pack("=I", burst))
    )
    body = attribute(_KIND, name_bytes("tbf")) + attribute(_OPTIONS, options)
    with NetlinkSocket(socket.NETLINK_ROUTE) as rtnl:
        rtnl.request(NEWQDISC, ACK | CREATE | REPLACE, _HEADER.pack(0, ifindex, _HANDLE, _ROOT, 0) + body)


def remove_filter_hooks(ifindex: int) -> None:
    """Remove a link's qdisc ``clsact``, and with it all its tc filters."""
    with NetlinkSocket(socket.NETLINK_ROUTE) as rtnl:
        rtnl.request(_DELQDISC, ACK, _HEADER.pack(0, ifindex, 0, _HOOKS, 0))
