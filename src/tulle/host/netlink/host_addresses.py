"""Reads the addresses of this host, and reports changes.

As in ``ipaddress``, an ``Interface`` is an address with its prefix length. A network interface is a link.

Each address is reported with its ``Reach``. From the most useful to the least, an address is:

- ``NETWORK``: on the underlay.
- ``FLOATING``: on the underlay, but it may move to another host, as with keepalived.
- ``INSIDE``: on loopback, or on a bridge for containers or VMs.
- ``TUNNEL``: on a VPN or another tunnel.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from tulle.host.concurrency.checks import Check
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.encoding import Response
from tulle.host.netlink.floating_addresses import floating_addresses
from tulle.host.netlink.link_reach import reach_of_links
from tulle.host.netlink.links import list_links
from tulle.host.netlink.notifications import ADDRESSES, IPV6_ADDRESSES, ROUTING, Notifications, messages
from tulle.host.netlink.own_interfaces import device_name
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Address
from tulle.node.reach import Interface, Reach

DEBOUNCE = 0.1
"""Seconds to wait for further changes after the first one; addresses often change together."""

_INTERNET = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""An example address of each family. The route to it shows the host's source address for the internet."""
_NEVER_A_SOURCE: dict[int, int] = {socket.AF_INET: 0x01, socket.AF_INET6: 0x20}
"""By family, the flag of an address that is not chosen as a source: IFA_F_SECONDARY, IFA_F_DEPRECATED."""
_NOT_LEASED = 0x80 | 0x20
"""IFA_F_PERMANENT and IFA_F_DEPRECATED. An address with neither flag has a current lease."""
_IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC = 72, 2

Listener = Callable[[Mapping[Interface, Reach]], None]


class OwnAddresses:
    """Reports this host's addresses to ``listener``, at the first ``read`` and after each change. They are in
    the order of ``own_addresses``.

    ``bridge`` is tulle's bridge, whose addresses are left out. Another process may change these too, so
    ``check_bridge`` is called after every notification.
    """

    def __init__(self, listener: Listener, bridge: str, check_bridge: Callable[[], Awaitable[None]]) -> None:
        self._listener = listener
        self._bridge = bridge
        self._check_bridge = check_bridge
        self._known: _Found | None = None

    async def run(self) -> None:
        """Report every change, until this is cancelled."""
        check = Check("the list of this host's addresses", self._update, debounce=DEBOUNCE)

        def notified(data: bytes) -> None:
            if not all(_is_link_local(Address.decode(Response(*message))) for message in messages(data)):
                check.request()

        groups = (ADDRESSES, IPV6_ADDRESSES)
        with closing(Notifications(ROUTING, groups, take=notified, missed=check.request)):
            check.request()  # the addresses may have changed since ``read``
            await check.run(immediately=False)

    async def _update(self) -> None:
        await self.read()
        await self._check_bridge()

    async def read(self) -> None:
        """Report the current addresses, if they differ from the last report."""
        found = await asyncio.to_thread(_read_addresses)
        if found != self._known:
            in_order = await asyncio.to_thread(_in_order, found, self._bridge)
            self._known = found
            self._listener(in_order)


class _Found(NamedTuple):
    """The host's addresses as the kernel lists them, before they are classified."""

    addresses: set[tuple[Interface, int]]  # each with its ifindex
    sources: list[str]  # the source address for the internet, in each family
    secondary: set[Interface]  # secondary or deprecated
    leased: set[Interface]  # with a current lease, as from DHCP


def own_addresses(bridge: str) -> list[Interface]:
    """The addresses of this host, except IPv6 link-local addresses and the addresses on tulle's ``bridge``
    and its WireGuard device.

    IPv4 addresses come before IPv6 addresses. In each family, the source address for packets to the internet
    is first. Then come the other underlay addresses, floating addresses, and addresses on container bridges
    and on tunnels.
    """
    return list(_in_order(_read_addresses(), bridge))


def all_addresses() -> set[IPv4Address | IPv6Address]:
    """The addresses of all interfaces, except the link-local ones of IPv6. Blocking."""
    return {address.ip for address, _ in _read_addresses().addresses}


def _read_addresses() -> _Found:
    with Rtnl() as rtnl:
        addresses = rtnl.dump(netlink.list_all_addresses())
    addresses = [address for address in addresses if not _is_link_local(address)]
    with_ifindex = {(address.interface, address.link) for address in addresses}
    secondary = {
        address.interface for address in addresses if address.flags & _NEVER_A_SOURCE.get(address.family, 0)
    }
    leased = {address.interface for address in addresses if not address.flags & _NOT_LEASED}
    sources = [_source_address(family, ip) for family, ip in _INTERNET]
    return _Found(with_ifindex, sources, secondary, leased)


def _in_order(found: _Found, bridge: str) -> Mapping[Interface, Reach]:
    """Classify the addresses by their ``Reach``, and sort them as ``own_addresses`` describes."""
    with Rtnl() as rtnl:
        links = {link.index: link for link in list_links(rtnl)}
    ours = [link.index for link in links.values() if link.name in (bridge, device_name(bridge))]
    link_reach = reach_of_links(links, ours)
    listed = links.keys() - ours  # tulle's bridge and WireGuard device are left out
    assigned = [(address, index) for address, index in found.addresses if index in listed]

    # An address gets the reach of its link. If several links have it, the dict keeps the most useful link,
    # which has the lowest ``Reach``.
    least_useful_first = sorted(assigned, key=lambda pair: (link_reach[pair[1]], pair[1]), reverse=True)
    indexes = dict(least_useful_first)  # the ifindex of each address
    reach = {address: link_reach[index] for address, index in indexes.items()}

    # Of the underlay addresses, some are floating.
    underlay = {address: index for address, index in indexes.items() if link_reach[index] is Reach.NETWORK}
    floating = floating_addresses(underlay, found.secondary, found.leased, found.sources)
    reach |= dict.fromkeys(floating, Reach.FLOATING)

    # The source addresses for the internet come first in their family, unless they are floating.
    sources = {address for address in reach.keys() - floating if str(address.ip) in found.sources}
    in_order = sorted(
        reach, key=lambda address: (address.version, address not in sources, reach[address], address)
    )
    return {address: reach[address] for address in in_order}


def _source_address(family: socket.AddressFamily, destination: str) -> str:
    """The source address for packets to ``destination``; "" if there is no route. Sends nothing."""
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET6:  # avoid temporary addresses: other hosts store the result
                probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
            probe.connect((destination, 9))  # any port
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def _is_link_local(address: Address) -> bool:
    """Whether this is an IPv6 link-local address. They are ignored: each veth on a Docker bridge has one."""
    return address.family == socket.AF_INET6 and address.scope == netlink.SCOPE_LINK
