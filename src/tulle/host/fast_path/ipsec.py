"""Reads the host's IPsec policies (``ip xfrm policy``). Only the IP stack applies them, so tunnel packets
that they protect must not take the eBPF fast path.
"""

import errno
import socket
import struct
from collections.abc import Callable
from ipaddress import IPv4Network, IPv6Network

from tulle.host.netlink import sysctl
from tulle.host.netlink.netlink_socket import DUMP, NetlinkSocket
from tulle.host.netlink.notifications import Notifications

PROGRAM = "tulle_ipsec"
"""The eBPF program that turns the fast path off when a policy changes. It runs as the socket filter of the
notifications, so it acts before the daemon has read them.
"""

_XFRM, _POLICY_CHANGES, _GET_POLICY = 6, 4, 0x15  # netlink protocol, notification group, message type
_POLICY = struct.Struct("=16s16s2s2s4xHBBB115xB")
"""The fields of ``struct xfrm_userpolicy_info`` that are needed: destination, source, destination port and
its mask, family, prefix lengths of destination and source, protocol, direction.
"""
_IN, _OUT = 0, 1  # directions of a policy


def is_in_kernel() -> bool:
    """Whether the kernel was built with ``CONFIG_XFRM``, and so lets eBPF recognize decrypted packets."""
    return sysctl.read("core/xfrm_acq_expires") is not None


def protected_subnets(port: int) -> list[IPv4Network | IPv6Network]:
    """The remote subnets of all policies that may match UDP packets to this port, in either direction.

    Blocking. Raises OSError.
    """
    try:
        with NetlinkSocket(_XFRM) as xfrm:
            policies = [_remote_subnet(body, port) for _, body in xfrm.request(_GET_POLICY, DUMP, b"")]
    except OSError as error:
        if error.errno != errno.EPROTONOSUPPORT:
            raise
        return []
    return [subnet for subnet in policies if subnet is not None]


def watch(program: int, changed: Callable[[], None]) -> Notifications | None:
    """Call ``changed`` in the running event loop after each policy change. Returns the subscription, which
    the caller must close; None if the kernel has no IPsec.

    ``program`` is the descriptor of ``PROGRAM``, which the kernel runs during each change. Raises OSError.
    """
    try:
        changes = Notifications(_XFRM, _POLICY_CHANGES, take=lambda _: changed(), missed=changed)
    except OSError as error:
        if error.errno != errno.EPROTONOSUPPORT:
            raise
        return None
    try:
        changes.filter_with(program)
    except OSError:
        changes.close()
        raise
    return changes


def _remote_subnet(policy: bytes, port: int) -> IPv4Network | IPv6Network | None:
    """The remote subnet of a policy; None if the policy cannot match UDP packets to ``port``.

    The local address and the source port are not compared, so a policy may be reported that does not really
    match. That only turns the fast path off.
    """
    destination, source, *ports, family, destination_bits, source_bits, protocol, direction = (
        _POLICY.unpack_from(policy)
    )
    wanted_port, port_mask = (int.from_bytes(raw, "big") for raw in ports)
    if direction not in (_IN, _OUT):
        return None
    if protocol not in (0, socket.IPPROTO_UDP) or (port ^ wanted_port) & port_mask:
        return None
    address, bits = (source, source_bits) if direction == _IN else (destination, destination_bits)
    if family == socket.AF_INET6:
        return IPv6Network((address, bits), strict=False)
    return IPv4Network((address[:4], min(bits, 32)), strict=False)
