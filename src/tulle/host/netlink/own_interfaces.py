"""The names and fixed addresses of tulle's own interfaces."""

import re
from ipaddress import IPv4Address, IPv6Address

from tulle.errors import UserError
from tulle.host.netlink import interfaces

DEFAULT_RESOLVER = IPv4Address("169.254.53.53")
"""The address of the DNS server and default gateway, on the bridge of every host."""
RESOLVER_6 = IPv6Address("fd74:756c:6c65::53")
"""The IPv6 counterpart of ``DEFAULT_RESOLVER``. DNS queries that containers send to IPv6 addresses are
redirected to it: see ``tulle.host.dns.redirect_rules``.
"""
_CONTAINER_VETH = re.compile(r"t[el][0-9a-f]{12}\Z")


def bridge_index(name: str) -> int:
    """The index of the bridge called ``name``. Raises UserError if there is none."""
    index = interfaces.index_of(name)
    if index is None:
        advice = "a running daemon creates it again within seconds; otherwise start it"
        raise UserError(f"there is no bridge {name}; {advice}", 503)
    return index


def device_name(bridge: str) -> str:
    """The name of the WireGuard device that belongs to this bridge."""
    return f"{bridge}-wg"


def is_container_veth(name: str) -> bool:
    """Whether a link with this name is the host-side veth of a container.

    The name decides, not the alias: other links, such as the bridge, can also have an alias from tulle.
    """
    return _CONTAINER_VETH.match(name) is not None
