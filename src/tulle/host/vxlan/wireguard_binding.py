"""Sends the VXLAN packets for encrypted hosts straight to the WireGuard device. They are not routed there, so
that no wrong or missing route can send them out unencrypted.

Such a tunnel is *bound*: eBPF gives its packets a multicast destination. Linux sends a multicast packet
through the device that has its source address, which is the WireGuard device. An eBPF program on that device
restores the real destination (``host/bpf/wireguard.h``).
"""

import os
from contextlib import ExitStack
from ipaddress import IPv4Address

from tulle.host.bpf.filters import Direction, attach
from tulle.host.bpf.loader import BpfObject
from tulle.host.bpf.map import Layout, number
from tulle.host.netlink import interfaces
from tulle.host.netlink.own_interfaces import device_name
from tulle.host.reconcile.objects import TcProgram

_BOUND_SOURCE = Layout("bound_source", number("I", int), number("I", int))


class WireguardBinding:
    """Attaches that program, and tells the other programs the source address of bound tunnels."""

    def __init__(
        self, programs: BpfObject, bridge: str, address: IPv4Address | None, undo: ExitStack
    ) -> None:
        """``address``: this host's address on the WireGuard device; None: tunnels are routed instead of
        bound.

        The callbacks that close this object are added to ``undo``. Blocking. Raises OSError.
        """
        self.address, self._device = address, device_name(bridge)
        self._program = os.dup(programs.program("to_wireguard"))
        undo.callback(os.close, self._program)
        # Attach the program before tunnels are bound: without it, WireGuard would drop their packets.
        for wanted in self.describe():
            attach(wanted.link, wanted.direction, wanted.program)
        source = programs.map(_BOUND_SOURCE)
        undo.callback(source.close)
        source.set(0, int(address or 0))

    def describe(self) -> list[TcProgram]:
        """The desired program. The device is looked up each time, because it may have been recreated."""
        index = None if self.address is None else interfaces.index_of(self._device)
        return [] if index is None else [TcProgram(index, Direction.EGRESS, self._program)]
