"""Classifies this host's interfaces by what can be reached through them.

Hosts look for paths to each other at all their addresses. Two kinds of interfaces are unsuitable for that:

- A bridge for containers or virtual machines hardly ever has another host behind it.
- A tunnel, such as a VPN, may itself run over the container network, for example if the VPN has found that
  two hosts reach each other there. tulle would then send its packets through itself. tulle cannot see where a
  VPN sends its packets, so it uses a tunnel only if a user specifies an address there.
"""

from collections.abc import Iterable
from enum import IntEnum
from ipaddress import IPv4Interface, IPv6Interface

Interface = IPv4Interface | IPv6Interface
"""An address of this host, with its subnet."""


class Reach(IntEnum):
    """What an interface reaches, the most useful kind first."""

    NETWORK = 0
    """The underlay: other hosts may be reached through it."""
    FLOATING = 1
    """An additional address on such an interface, which may move to another host, as with keepalived."""
    INSIDE = 2
    """Only this host: loopback, or a bridge for containers or virtual machines."""
    TUNNEL = 3
    """A VPN or other tunnel, or one of tulle's own interfaces."""


def outside(interfaces: Iterable[Interface]) -> dict[Interface, Reach]:
    """Classify all these addresses as ``Reach.NETWORK``."""
    return dict.fromkeys(interfaces, Reach.NETWORK)
