"""Finds containers that Weave Net connected to its bridge."""

import asyncio
import socket
from ipaddress import IPv4Interface

import msgspec

from tulle.host.netlink.links import find_link
from tulle.host.netlink.requests import KernelRefused, Rtnl

_PREFIX = "vethwepl"
"""The name prefix of Weave Net's host-side veths."""


class WeaveVeth(msgspec.Struct, frozen=True):
    """The host end of a container's veth pair, its bridge, and the container's addresses."""

    name: str
    bridge: str
    addresses: tuple[IPv4Interface, ...]


async def list_weave_veths() -> list[WeaveVeth]:
    return await asyncio.to_thread(_list)


def _list() -> list[WeaveVeth]:
    names = dict(socket.if_nameindex())
    with Rtnl() as rtnl:
        veths = filter(None, [find_link(rtnl, name) for name in names.values() if name.startswith(_PREFIX)])
        return [
            WeaveVeth(veth.name, names.get(veth.master, ""), _addresses(rtnl, veth.peer, veth.peer_namespace))
            for veth in veths
        ]


def _addresses(rtnl: Rtnl, index: int, namespace: int | None) -> tuple[IPv4Interface, ...]:
    """The addresses of the container's end; none if it was just removed."""
    if namespace is None or namespace < 0:
        return ()
    try:
        return tuple(rtnl.ipv4_addresses(index, namespace))
    except KernelRefused:
        return ()
