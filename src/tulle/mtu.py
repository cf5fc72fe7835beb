"""The containers' default MTU, and which MTU fits an underlay once the tunnels have added their headers."""

DEFAULT_MTU = 1376
"""Weave Net's default. With VXLAN inside WireGuard over IPv4, a full packet then takes 1486 bytes, which fits
the usual underlay MTU of 1500.
"""

VXLAN_OVERHEAD = 50
"""Bytes that VXLAN adds to a packet: the IPv4, UDP and VXLAN headers, and the inner Ethernet header."""
IPV6_OVERHEAD = 20
"""Additional bytes if the underlay is IPv6."""
_WIREGUARD_OVERHEAD = 60
"""Bytes that WireGuard adds to a packet over IPv4."""
_WIREGUARD_BLOCK = 16
"""WireGuard pads a packet to a multiple of this, but not beyond the MTU of its device."""


def fitting_mtu(path_mtu: int, *, ipv6: bool) -> int:
    """The largest ``--mtu`` with which WireGuard's packets fit this path."""
    return path_mtu - _WIREGUARD_OVERHEAD - IPV6_OVERHEAD * ipv6 - VXLAN_OVERHEAD


def largest_unfragmented(mtu: int, path_mtu: int, *, ipv6: bool) -> int:
    """The size of the largest container packet that WireGuard sends over this path without fragmenting it.

    ``mtu`` is the containers' MTU. If it is too large for the path, WireGuard's padding must fit as well, so
    the VXLAN packet's size is rounded down to a multiple of ``_WIREGUARD_BLOCK``.
    """
    fitting = fitting_mtu(path_mtu, ipv6=ipv6)
    return mtu if mtu <= fitting else fitting - (fitting + VXLAN_OVERHEAD) % _WIREGUARD_BLOCK
