"""Finds the further interfaces that connected containers have outside of tulle, such as on a
Docker bridge.
"""

import socket
from collections.abc import Mapping, Set
from contextlib import suppress
from ipaddress import IPv4Address

from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.networks.endpoints import Container

_LOOPBACK = 1
"""Its interface index."""


def other_interfaces(ours: Mapping[Container, Set[IPv4Address]]) -> dict[Container, list[str]]:
    """The names of each container's interfaces that have IPv4 addresses, but none of its tulle addresses
    (``ours``). The hidden address for Docker's ``ports`` is left out. It enters the containers,
    so call it in a new thread.
    """
    found = {}
    for container, addresses in ours.items():
        with (
            suppress(UserError, OSError),
            netns_lookup.inside(container),
            Rtnl() as inside,
        ):  # it may have exited
            there = [
                (route.link, IPv4Address(route.destination or 0))
                for route in inside.dump(netlink.list_routes(netlink.LOCAL_TABLE))
                if route.type == netlink.LOCAL and route.protocol != netlink.PROTO_BOOT
            ]
            known = {_LOOPBACK, *(index for index, address in there if address in addresses)}
            found[container] = sorted(map(socket.if_indextoname, {index for index, _ in there} - known))
    return found
