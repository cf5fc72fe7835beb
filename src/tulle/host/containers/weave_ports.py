"""Finds containers that Weave Net connected to its bridge."""

import asyncio
from ipaddress import IPv4Interface

import msgspec

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.links import list_links
from tulle.host.netlink.requests import KernelRefused, Rtnl

_PREFIX = "vethwepl"
"""The beginning of the names of Weave Net's host ends."""


class WeavePort(msgspec.Struct, frozen=True):
    """The host end of a container's veth pair, its bridge, and the container's addresses."""

    name: str
    bridge: str
    addresses: tuple[IPv4Interface, ...]


async def list_weave_ports() -> list[WeavePort]:
    """All such ports on this host."""
    return await asyncio.to_thread(_list)


def _list() -> list[WeavePort]:
    with Rtnl() as rtnl:
        links = list_links(rtnl)
        names = {link.index: link.name for link in links}
        ports = [link for link in links if link.name.startswith(_PREFIX)]
        return [
            WeavePort(port.name, names.get(port.master, ""), _addresses(rtnl, port.peer, port.peer_namespace))
            for port in ports
        ]


def _addresses(rtnl: Rtnl, index: int, namespace: int | None) -> tuple[IPv4Interface, ...]:
    """The addresses of the container's end; none if it was just removed."""
    if namespace is None or namespace < 0:
        return ()
    try:
        return tuple(map(netlink.address_of, rtnl.dump(netlink.list_addresses(index, namespace))))
    except KernelRefused:
        return ()
