"""The MTU of containers: its default, which ``--mtu`` overrides, and what fits an underlay."""

DEFAULT_MTU = 1376
"""Weave Net's value. With VXLAN inside WireGuard, such packets take 1486 bytes over IPv4, and fit into the
usual 1500."""

VXLAN_OVERHEAD = 50
"""Bytes that a tunnel adds to a packet: headers of IPv4, UDP, VXLAN and the inner Ethernet."""
IPV6_OVERHEAD = 20
"""Additional bytes over IPv6."""
_WIREGUARD_OVERHEAD = 60
"""Over IPv4."""
_WIREGUARD_BLOCK = 16
"""WireGuard pads a packet to a multiple of this, but not beyond the MTU of its device."""


def fitting_mtu(path_mtu: int, *, ipv6: bool) -> int:
    """The largest ``--mtu`` with which WireGuard's packets fit this path."""
    return path_mtu - _WIREGUARD_OVERHEAD - IPV6_OVERHEAD * ipv6 - VXLAN_OVERHEAD


def largest_unfragmented(mtu: int, path_mtu: int, *, ipv6: bool) -> int:
    """The largest packet of a container with this MTU that WireGuard sends over this path in one piece."""
    fitting = fitting_mtu(path_mtu, ipv6=ipv6)
    return mtu if mtu <= fitting else fitting - (fitting + VXLAN_OVERHEAD) % _WIREGUARD_BLOCK
