"""Finds the other bridges of this host, with the containers or VMs of other software, and keeps them
reachable for tulle's containers.

Published ports forward containers' connections to these bridges. VPN clients and cloud images add routing
rules for the addresses of containers, which would send these packets out of the host. So the routes to the
other bridges are copied to a table that comes first (``marks.rules``). The kernel also uses it to check the
sources of replies.

An *uplink* is a bridge with a route to a gateway; all others are *local*. Independently of that, a *machine
bridge* has ports that are not veths, such as a LAN interface or the taps of VMs.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network

from tulle.host.firewall.marks import OTHER_BRIDGES
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.encoding import Response
from tulle.host.netlink.interfaces import has_ipv6, index_of
from tulle.host.netlink.links import bridge_ports, list_links
from tulle.host.netlink.notifications import messages
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Route

_ENGINE_NAMES = re.compile(r"docker_gwbridge|br-[0-9a-f]{12}|(docker|(cni-)?podman|cni)\d+")
_ENGINE_OR_VM_NAMES = re.compile(rf"{_ENGINE_NAMES.pattern}|(vir|lx[cd]|incus)br\d+")
"""The names that container engines, and also hypervisors, give their own bridges."""


def route_to_other_bridges(own: str) -> tuple[str, ...]:
    """Copy the routes of all local bridges, except tulle's ``own``.

    Returns the names of the uplinks, sorted. Blocking. Raises OSError.
    """
    with Rtnl() as rtnl:
        bridges = {link.index: link.name for link in list_links(rtnl, "bridge")}
        routes = _routes(rtnl)
        uplinks = _uplinks(rtnl, routes, bridges)
        wanted: dict[IPv4Network | IPv6Network, int] = {}
        for route in routes:
            link = route.link
            if route.table == netlink.MAIN_TABLE and link in bridges.keys() - uplinks:
                wanted.setdefault(route.network, link)
        wanted = {
            network: link
            for network, link in wanted.items()
            if bridges[link] != own and not (network.version == 6 and network.is_link_local)
        }
        copies = [candidate for candidate in routes if candidate.table == OTHER_BRIDGES]
        there = {copy.network: copy.link for copy in copies}
        new = [
            netlink.on_link_route(link, network, table=OTHER_BRIDGES)
            for network, link in wanted.items()
            if there.get(network) != link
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


def local_bridges() -> set[str | IPv4Network | IPv6Network]:
    """The names and the subnets of the bridges that are not uplinks. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        routes = _routes(rtnl)
        bridges = {link.index: link.name for link in list_links(rtnl, "bridge")}
        for index in _uplinks(rtnl, routes, bridges):
            del bridges[index]
    subnets = (route.network for route in routes if route.link in bridges and not route.is_default)
    return {*bridges.values(), *subnets}  # tulle's own routing tables have default routes to its bridge


def machine_bridges(own: str, uplinks: Collection[str]) -> set[str]:
    """The bridges that connect other machines, such as a LAN or VMs. All others hold this host's containers.

    A route alone does not tell, because its gateway may be a container. Blocking. Raises OSError.
    """
    with Rtnl() as rtnl:
        return {
            bridge.name
            for bridge in list_links(rtnl, "bridge")
            if bridge.name != own
            and (bridge.name in uplinks or not _ENGINE_NAMES.fullmatch(bridge.name))
            and _has_machines(rtnl, bridge.index)
        }


def _has_machines(rtnl: Rtnl, bridge: int) -> bool:
    """Engines let users name a bridge, but call its ports veth*."""
    return not all(port.name.startswith("veth") for port in bridge_ports(rtnl, bridge))


def absent_bridges(names: Iterable[str]) -> set[str]:
    """The names among these that no interface has now, and that engines or hypervisors usually give their
    bridges.

    Any other absent interface may be an uplink or a VPN that appears later.
    """
    return {name for name in names if _ENGINE_OR_VM_NAMES.fullmatch(name) and index_of(name) is None}


def forget_other_bridges() -> None:
    """Remove the copied routes. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        rtnl.send([netlink.delete_route(route) for route in _routes(rtnl, OTHER_BRIDGES)])


def _uplinks(rtnl: Rtnl, routes: list[Route], bridges: Mapping[int, str]) -> set[int]:
    """The indexes of the uplinks: the bridges with the host's default route, and machine bridges with any
    other gateway route. On a bridge of an engine or hypervisor, such a gateway is only a VPN container.
    """
    defaults: set[int] = set()  # with the default route
    others: set[int] = set()  # with another route to a gateway
    for route in routes:
        links = (  # the interfaces of the route's gateways
            [route.link] if route.gateway else route.next_hops
        )
        is_default = route.is_default and route.table == netlink.MAIN_TABLE
        (defaults if is_default else others).update(bridges.keys() & set(links))
    unusual = (link for link in others if not _ENGINE_OR_VM_NAMES.fullmatch(bridges[link]))
    return defaults | {link for link in unusual if _has_machines(rtnl, link)}


def _routes(rtnl: Rtnl, table: int | None = None) -> list[Route]:
    families = [netlink.FAMILY[version] for version in ((4, 6) if has_ipv6() else (4,))]
    return [route for family in families for route in rtnl.dump(netlink.list_routes(table, family=family))]
