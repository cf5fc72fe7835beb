"""Makes encrypted hosts' VXLAN packets go straight to the WireGuard device instead of being routed there, so
that no route can send them out unencrypted.

Such a tunnel is *bound*: its packets get a multicast destination, which Linux sends through the device that
has their source address. An eBPF program on the WireGuard device restores the real destination
(``host/bpf/wireguard.h``).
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
    """``address``: this host's address on the device; None: tunnels are routed. ``undo`` closes this."""

    def __init__(
        self, programs: BpfObject, bridge: str, address: IPv4Address | None, undo: ExitStack
    ) -> None:
        """Blocking. Raises OSError."""
        self.address, self._device = address, device_name(bridge)
        self._program = os.dup(programs.program("to_wireguard"))
        undo.callback(os.close, self._program)
        for wanted in self.describe():  # first, or WireGuard would drop the bound packets
            attach(wanted.link, wanted.direction, wanted.program)
        source = programs.map(_BOUND_SOURCE)
        undo.callback(source.close)
        source.set(0, int(address or 0))

    def describe(self) -> list[TcProgram]:
        """The desired state, which follows a device that was created again."""
        index = None if self.address is None else interfaces.index_of(self._device)
        return [] if index is None else [TcProgram(index, Direction.EGRESS, self._program)]
