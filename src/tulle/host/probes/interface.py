"""Reads the state of a container's interface, its route to another address, and the use of its ports.

This is for `tulle trace`. The calling thread must be in the container's network namespace.
"""

import socket
from ipaddress import IPv4Address

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.host.probes.listeners import Listener, find_listeners
from tulle.host.probes.paused import is_paused
from tulle.networks.ipv6 import with_prefix
from tulle.trace.facts import Interface, PortUse


def describe(index: int, mac: str, other: IPv4Address, port: int | None, udp: bool) -> Interface:
    """Describe the interface with this index. Raises OSError.

    ``mac``: the MAC address that it should have. ``other``: the address at the other end of the trace.
    ``port`` and ``udp``: the port whose listeners are described; None: no port.
    """
    with Rtnl() as rtnl:
        link = rtnl.get(netlink.get_link_by_index(index))
        if link is None:
            return Interface()
        addresses = rtnl.ipv4_addresses(index)
        route = rtnl.get(netlink.find_route(other))
        neighbours = {neighbour.ip: neighbour.mac for neighbour in rtnl.dump(netlink.list_neighbours(index))}
    own = [address.ip for address in addresses]
    listeners = None if port is None else find_listeners(port, udp)
    return Interface(
        name=link.name,
        up=link.is_up,
        mtu=link.mtu,
        addresses=[str(address) for address in own],
        mac=link.mac,
        mac_changed=link.mac != mac,
        is_near=any(other in address.network for address in addresses),
        route="" if route is None else socket.if_indextoname(route.link),
        gateway="" if route is None else route.gateway,
        neighbour=neighbours.get(str(other)) or "",
        port="" if listeners is None else _port_use_over_ipv4(listeners, own),
        port_over_ipv6="" if listeners is None else _port_use_over_ipv6(listeners, own),
        listens_on=sorted({str(listener.address) for listener in listeners or ()}),
        paused=is_paused(),
    )


def _port_use_over_ipv4(listeners: list[Listener], own: list[IPv4Address]) -> PortUse:
    wildcard = IPv4Address(0)  # 0.0.0.0
    reachable = [listener for listener in listeners if listener.address in (wildcard, *own)]
    return _state(listeners, reachable)


def _port_use_over_ipv6(listeners: list[Listener], own: list[IPv4Address]) -> PortUse:
    own_ipv6 = list(map(with_prefix, own))  # a container's IPv6 addresses follow from its IPv4 addresses
    # ``accepts_ipv6``: the socket listens at all IPv6 addresses.
    reachable = [listener for listener in listeners if listener.accepts_ipv6 or listener.address in own_ipv6]
    return _state(listeners, reachable)


def _state(listeners: list[Listener], reachable: list[Listener]) -> PortUse:
    """The state of a port. ``reachable``: the listeners that accept packets at the container's tulle address.

    "elsewhere" means that processes listen only at other addresses, and "full" that all accept queues are
    full.
    """
    if not listeners:
        return "closed"
    if not reachable:
        return "elsewhere"
    return "full" if all(listener.is_full for listener in reachable) else "open"
