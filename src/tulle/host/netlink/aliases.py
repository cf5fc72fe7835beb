"""Reads and writes the alias of a network interface, a text in which tulle keeps facts for the next daemon.

An alias lives as long as its interface, and all users can read it.
"""

import asyncio

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl


async def set_alias(device: str, text: str) -> None:
    await asyncio.to_thread(_set, device, text)


async def alias_of(device: str) -> str:
    """The alias of this interface; empty if there is none."""
    return await asyncio.to_thread(_get, device)


def _set(device: str, text: str) -> None:
    with Rtnl() as rtnl:
        if rtnl.get(netlink.get_link(device)) is not None:
            rtnl.send([netlink.set_named_link(device, alias=text)])


def _get(device: str) -> str:
    with Rtnl() as rtnl:
        link = rtnl.get(netlink.get_link(device))
    return link.alias if link is not None else ""
