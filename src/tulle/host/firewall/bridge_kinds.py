"""Classifies the Linux bridges of this host, because the firewall treats a bridge to the LAN differently from
a bridge of containers. All functions block, and raise OSError.

An *uplink* is a bridge that connects the host to the underlay. All other bridges are *local*. A bridge is an
uplink in either of these cases:

- It has the default route.
- It has another route via a gateway, a port that is not a veth, and a name that no container engine or
  hypervisor generates. The route alone is not enough, because its gateway may be a VPN container.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.interfaces import has_ipv6, index_of
from tulle.host.netlink.links import bridge_ports, list_links
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Route

_ENGINE_NAME = re.compile(r"docker_gwbridge|br-[0-9a-f]{12}|(docker|(cni-)?podman|cni)\d+")
_HYPERVISOR_NAME = re.compile(r"(vir|lx[cd]|incus)br\d+")


def uplinks_among(bridges: Mapping[int, str], routes: Iterable[Route], rtnl: Rtnl) -> set[int]:
    """The indexes of the uplinks. ``bridges``: the name of each bridge, by its index."""
    with_default: set[int] = set()
    with_gateway: set[int] = set()
    for route in routes:
        towards_gateways = [route.link] if route.gateway else route.next_hops  # next hops: a multipath route
        links = bridges.keys() & set(towards_gateways)
        if route.is_default and route.table == netlink.MAIN_TABLE:
            with_default.update(links)
        else:
            with_gateway.update(links)
    candidates = (link for link in with_gateway if not _has_generated_name(bridges[link]))
    return with_default | {link for link in candidates if _has_non_veth_port(rtnl, link)}


def local_bridges() -> set[str | IPv4Network | IPv6Network]:
    """The names and the subnets of the local bridges."""
    with Rtnl() as rtnl:
        routes, bridges = all_routes(rtnl), bridge_names(rtnl)
        local = bridges.keys() - uplinks_among(bridges, routes, rtnl)
    # Skip default routes, which tulle's own routing tables have for its bridge.
    subnets = (route.network for route in routes if route.link in local and not route.is_default)
    return {*(bridges[index] for index in local), *subnets}


def machine_bridges(own: str, uplinks: Collection[str]) -> set[str]:
    """The bridges that connect a LAN or VMs: those with a port that is not a veth.

    The result omits tulle's ``own`` bridge. It also omits a container engine's bridges, unless they are among
    the ``uplinks``.
    """
    with Rtnl() as rtnl:
        return {
            name
            for index, name in bridge_names(rtnl).items()
            if name != own
            and (name in uplinks or not _ENGINE_NAME.fullmatch(name))
            and _has_non_veth_port(rtnl, index)
        }


def absent_bridges(names: Iterable[str]) -> set[str]:
    """Of these interface names, return the local bridges that do not exist at the moment.

    They are recognized by a name that an engine or hypervisor generates, such as docker0. Any other missing
    interface may be an uplink or a VPN that appears later.
    """
    return {name for name in names if _has_generated_name(name) and index_of(name) is None}


def bridge_names(rtnl: Rtnl) -> dict[int, str]:
    return {link.index: link.name for link in list_links(rtnl, "bridge")}


def all_routes(rtnl: Rtnl, table: int | None = None) -> list[Route]:
    """The routes of both IP versions."""
    families = [netlink.FAMILY[version] for version in ((4, 6) if has_ipv6() else (4,))]
    return [route for family in families for route in rtnl.dump(netlink.list_routes(table, family=family))]


def _has_generated_name(bridge: str) -> bool:
    return bool(_ENGINE_NAME.fullmatch(bridge) or _HYPERVISOR_NAME.fullmatch(bridge))


def _has_non_veth_port(rtnl: Rtnl, bridge: int) -> bool:
    """Tells a LAN or VMs from containers: an engine's bridge can have any name, but its ports are called
    veth*.
    """
    return not all(port.name.startswith("veth") for port in bridge_ports(rtnl, bridge))
