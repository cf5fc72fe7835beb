"""Keeps the host's other local bridges, such as docker0 or virbr0, reachable for tulle's containers.

A container's connection is forwarded to such a bridge if it goes to a port that other software publishes on
this host. But VPN software and cloud images add routing rules that match containers' addresses, and would
send these packets out of the host. So this module copies the routes to the other bridges into the routing
table ``OTHER_BRIDGES``, which is consulted before those rules (``marks.rules``). The kernel also uses that
table to check the source addresses of the replies.

``bridge_kinds`` decides which bridges are local, and which are uplinks.
"""

from ipaddress import IPv4Network, IPv6Network

from tulle.host.firewall.bridge_kinds import all_routes, bridge_names, uplinks_among
from tulle.host.firewall.marks import OTHER_BRIDGES
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.encoding import Response
from tulle.host.netlink.notifications import messages
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Route


def route_to_other_bridges(own: str) -> tuple[str, ...]:
    """Copy the routes of all local bridges, except tulle's ``own``.

    Returns the names of the uplinks, sorted. Blocking. Raises OSError.
    """
    with Rtnl() as rtnl:
        bridges, routes = bridge_names(rtnl), all_routes(rtnl)
        uplinks = uplinks_among(bridges, routes, rtnl)
        local = bridges.keys() - uplinks
        first: dict[IPv4Network | IPv6Network, int] = {}  # the bridge of each subnet's preferred route
        for route in routes:
            if route.table == netlink.MAIN_TABLE and route.link in local:
                first.setdefault(route.network, route.link)
        wanted = {
            network: link
            for network, link in first.items()
            if bridges[link] != own and not (network.version == 6 and network.is_link_local)
        }
        copies = [candidate for candidate in routes if candidate.table == OTHER_BRIDGES]
        copied = {copy.network: copy.link for copy in copies}
        new = [
            netlink.on_link_route(link, network, table=OTHER_BRIDGES)
            for network, link in wanted.items()
            if copied.get(network) != link
        ]
        rtnl.send([*new, *(netlink.delete_route(copy) for copy in copies if copy.network not in wanted)])
    return tuple(sorted(name for index, name in bridges.items() if index in uplinks))


def concerns_bridges(notification: bytes) -> bool:
    """Whether a netlink notification about routes matters to ``route_to_other_bridges``.

    The link-local route that each new veth gets does not matter.
    """
    for route in (Route.decode(Response(*message)) for message in messages(notification)):
        is_original_or_copy = route.table in (netlink.MAIN_TABLE, OTHER_BRIDGES)
        may_make_an_uplink = bool(route.gateway)
        if may_make_an_uplink or (is_original_or_copy and route.destination != "fe80::"):
            return True
    return False


def forget_other_bridges() -> None:
    """Remove the copied routes. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        rtnl.send([netlink.delete_route(route) for route in all_routes(rtnl, OTHER_BRIDGES)])
