"""Finds the interfaces that containers have besides their tulle interfaces, such as on a Docker bridge."""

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
    """For each container, the names of its interfaces that have IPv4 addresses, but none of its tulle
    addresses.

    ``ours`` has each container's tulle addresses. This function enters the containers' namespaces, so call it
    in a new thread.
    """
    found = {}
    for container, addresses in ours.items():
        with (
            suppress(UserError, OSError),  # the container may have exited
            netns_lookup.inside(container),
            Rtnl() as inside,
        ):
            # The kernel adds a local route for each address. Skip the one that tulle adds (PROTO_BOOT)
            # in place of the address on ``docker_gwbridge``, for Docker's ``ports``.
            assigned = [
                (route.link, IPv4Address(route.destination or 0))
                for route in inside.dump(netlink.list_routes(netlink.LOCAL_TABLE))
                if route.type == netlink.LOCAL and route.protocol != netlink.PROTO_BOOT
            ]
            known = {_LOOPBACK, *(index for index, address in assigned if address in addresses)}
            found[container] = sorted(map(socket.if_indextoname, {index for index, _ in assigned} - known))
    return found
