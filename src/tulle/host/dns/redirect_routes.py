"""The routes that a container needs for the redirection of its DNS queries (``redirect_setup``).

nftables can redirect only a packet that has a route. A container may have none to the server in its
resolv.conf, so it gets a *last-resort* route: a default route that only applies to port 53, after all other
routes.

Queries over IPv6 need two more routes: one to the host's DNS server, and one for replies to ::1.

All functions work in the network namespace of the calling thread and raise OSError. A parameter ``kind`` is a
netlink message type, such as ``NEWRULE`` or ``DELRULE``, so one function builds the requests to add and to
remove an object.
"""

import errno
import os
import socket
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Network, IPv6Address, IPv6Network
from pathlib import Path

import msgspec

from tulle.host.dns.redirect_rules import MARK, NO_ROUTE
from tulle.host.dns.resolv_conf import read
from tulle.host.netlink import requests as netlink
from tulle.host.netlink import sysctl
from tulle.host.netlink.keywords import RuleKeywords
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.netlink.requests import Request, Rtnl
from tulle.host.netlink.rule_requests import TO_TABLE, UNREACHABLE, rule_request
from tulle.networks.ipv6 import link_local_address

_EVERYTHING: dict[int, IPv4Network | IPv6Network] = {
    socket.AF_INET: IPv4Network("0.0.0.0/0"),
    socket.AF_INET6: IPv6Network("::/0"),
}
_LAST_RESORT_TABLE = 6783
_LOOPBACK_METRIC = _LAST_RESORT_TABLE  # unusual, so that it identifies the route for ::1 at its removal
_UNCHANGED = frozenset({errno.EEXIST, errno.ENOENT, errno.ESRCH, errno.EAFNOSUPPORT})
"""Netlink errors to ignore: the route or rule is already as wanted, or the kernel has no IPv6."""


class Interface(msgspec.Struct, frozen=True):
    """A container's interface on the network.

    ``bridge_mac`` is the MAC address of the host's bridge. ``resolv_conf`` is the container's file, if it is
    known.
    """

    name: str
    mac: str
    bridge_mac: str
    resolv_conf: Path | None = None


def prepare_ipv6(interface: Interface) -> IPv6Address | None:
    """Make the host's DNS server reachable over IPv6, and return the container's source address for it.

    Returns None if the container does not use IPv6. Docker turns IPv6 off on the interfaces that it has not
    created, such as tulle's. This function turns it on if the container uses IPv6 on another interface, or
    has only IPv6 DNS servers.
    """
    settings = f"ipv6/conf/{interface.name}"
    disabled = sysctl.read(f"{settings}/disable_ipv6")
    if disabled is None:  # no IPv6 on this machine, or with this MTU
        return None
    if disabled != "0":
        if not (_uses_ipv6() or _has_only_ipv6_servers(interface.resolv_conf)):
            return None
        sysctl.write({f"{settings}/disable_ipv6": "0"})
    with Rtnl() as rtnl:
        index = socket.if_nametoindex(interface.name)
        route = netlink.on_link_route(index, IPv6Network(RESOLVER_6))
        neighbour = netlink.permanent_neighbour(index, RESOLVER_6, interface.bridge_mac)
        rtnl.send([route, neighbour, _loopback_route(netlink.NEWROUTE, index)])
    return link_local_address(interface.mac)


def remove() -> None:
    """Remove the routing rules and the route for ::1. The other routes end with their interface."""
    rules = [request for family in _EVERYTHING for request in _routing_rules(netlink.DELRULE, family)]
    with Rtnl() as rtnl:
        rtnl.send([*rules, _loopback_route(netlink.DELROUTE)])


def description() -> list[object]:
    """The routes and rules of this module, for ``redirect_setup.fingerprint``, which hashes their ``repr``.

    That ``repr`` must change only if the routes do.
    """
    kind = 0  # no message type: these requests are never sent
    requests = [
        _loopback_route(kind),
        *_routing_rules(kind, socket.AF_INET),
        *_routing_rules(kind, socket.AF_INET6),
    ]
    return [NO_ROUTE, *(replace(request, attributes=tuple(request.attributes)) for request in requests)]


def _loopback_route(kind: int, link: int | None = None) -> Request:
    """The route that accepts replies to ::1 from tulle's interface, like ``route_localnet`` does for IPv4.

    It is safe, because the kernel drops packets that already have the destination ::1 when they arrive. Only
    a reply to a redirected query gets that address later, from conntrack. ``link`` is the index of tulle's
    interface, which a removal does not need.
    """
    flags = (netlink.CREATE | netlink.REPLACE) if kind == netlink.NEWROUTE else 0
    fields = {"family": socket.AF_INET6, "dst_len": 128, "table": netlink.LOCAL_TABLE, "type": netlink.LOCAL}
    route = Request(kind, flags, fields, attributes=(), tolerated=_UNCHANGED)
    return netlink.extend_route(route, destination="::1", metric=_LOOPBACK_METRIC, link=link)


def _uses_ipv6() -> bool:
    """Whether an interface other than the loopback has an IPv6 address."""
    try:
        lines = Path("/proc/thread-self/net/if_inet6").read_text().splitlines()
    except FileNotFoundError:
        return False
    return any(line.split()[-1] != "lo" for line in lines)


def _has_only_ipv6_servers(resolv_conf: Path | None) -> bool:
    """Whether all DNS servers in a container's file have IPv6 addresses. The container controls that file, so
    no symbolic link is followed.
    """
    if resolv_conf is None:
        return False
    try:
        return all(":" in server for server in read(resolv_conf, os.O_NOFOLLOW).servers)
    except OSError:
        return False


def add_last_resort(interface: str, with_ipv6: bool) -> None:
    """Route the DNS queries that have no other route through ``interface``."""
    index = socket.if_nametoindex(interface)
    families = [socket.AF_INET, socket.AF_INET6] if with_ipv6 else [socket.AF_INET]
    with Rtnl() as rtnl:
        for family in families:
            route = netlink.on_link_route(index, _EVERYTHING[family], table=_LAST_RESORT_TABLE)
            if family == socket.AF_INET:
                _add_with_loopback_source(rtnl, route)
            else:
                rtnl.send([route])
            rtnl.send(_routing_rules(netlink.NEWRULE, family))


def _add_with_loopback_source(rtnl: Rtnl, route: Request) -> None:
    """Add the route with the source address ``NO_ROUTE`` (127.0.53.54). That is a loopback address, so only
    redirected queries get anywhere.

    While the loopback is down, the kernel refuses that address, and the route is added without it. Engines
    bring the loopback up, so this happens only in a namespace from ``ip netns add``.
    """
    try:
        rtnl.send([netlink.extend_route(route, source=str(NO_ROUTE))])
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        rtnl.send([route])


@cache
def _routing_rules(kind: int, family: int) -> Sequence[Request]:
    """Send DNS queries to the last-resort table, after all other rules (the kernel's last is 32767).

    The first rule keeps the daemon's own queries from taking that route. The daemon sends them from inside
    the container with the packet mark ``MARK``, and they are not redirected.
    """
    dns = RuleKeywords(destination_ports="53:53", table=_LAST_RESORT_TABLE, priority=32769)
    over_udp = RuleKeywords(ip_protocol=socket.IPPROTO_UDP) | dns
    over_tcp = RuleKeywords(ip_protocol=socket.IPPROTO_TCP) | dns
    return [
        rule_request(kind, family, UNREACHABLE, _UNCHANGED, mark=MARK, priority=32768),
        rule_request(kind, family, TO_TABLE, _UNCHANGED, **over_udp),
        rule_request(kind, family, TO_TABLE, _UNCHANGED, **over_tcp),
    ]
