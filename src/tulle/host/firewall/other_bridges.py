"""Keeps the host's local bridges (``bridge_kinds``), with the containers or VMs of other software, reachable
for tulle's containers.

Published ports forward containers' connections to these bridges. VPN clients and cloud images add routing
rules for the addresses of containers, which would send these packets out of the host. So the routes to the
other bridges are copied to a table that comes first (``marks.rules``). The kernel also uses it to check the
sources of replies.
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
    """Whether a changed route matters to ``route_to_other_bridges``. The routes of each new veth do not."""
    for route in (Route.decode(Response(*message)) for message in messages(notification)):
        is_copied = route.table in (netlink.MAIN_TABLE, OTHER_BRIDGES)
        if route.gateway or (is_copied and route.destination != "fe80::"):
            return True
    return False


def forget_other_bridges() -> None:
    """Remove the copied routes. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        rtnl.send([netlink.delete_route(route) for route in all_routes(rtnl, OTHER_BRIDGES)])
