"""Gives containers IPv6 addresses, which follow from the IPv4 ones (``networks/ipv6.py``), and a default
route for them.

The default gateway is ``RESOLVER_6``, which every host has on its bridge. ``gateway_mac`` is the MAC address
of this host's bridge, or None if DNS is turned off; a container then gets no routes through the host.

Functions that return ``Request`` values only build netlink requests, which the caller sends in the container.
``index`` is the index of the container's interface there.
"""

import socket
import struct
from collections.abc import Iterable, Sequence
from dataclasses import replace
from ipaddress import IPv4Interface, IPv6Network

from tulle.host.containers import reply_routing
from tulle.host.netlink import requests as netlink
from tulle.host.netlink import sysctl
from tulle.host.netlink.links import find_link
from tulle.host.netlink.netlink_socket import DUMP, attribute
from tulle.host.netlink.notifications import attributes
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.netlink.requests import GONE, Request, Rtnl
from tulle.host.netlink.values import Link
from tulle.networks.endpoints import Endpoint, Engine
from tulle.networks.ipv6 import PREFIX, interface_with_prefix, with_prefix
from tulle.networks.network import Network

_MESSAGE = struct.Struct("=BBBBI")  # struct ifaddrmsg
_ADDRESS, _NAMESPACE = 1, 10  # IFA_ADDRESS, IFA_TARGET_NETNSID
_PREFIX = PREFIX.network_address.packed[:12]  # the IPv4 address follows as the last four bytes
_INTERNET = ("192.0.2.1", 9)  # an arbitrary external address, for looking up a route


def settings(interface: str) -> dict[str, str]:
    """The IPv6 sysctls of a container's interface.

    It ignores router advertisements and redirects. Its link-local address is derived from the MAC address,
    and is usable even while the kernel still checks it for duplicates.
    """
    values = {
        "accept_ra": 0,
        "accept_redirects": 0,
        "addr_gen_mode": 0,
        "optimistic_dad": 1,
        "use_optimistic": 1,
    }
    return {f"ipv6/conf/{interface}/{name}": str(value) for name, value in values.items()}


def turn_on(interface: str, engine: Engine) -> bool:
    """Turn IPv6 on for an interface in the calling thread's container; False if its user has turned it off.

    Docker turns IPv6 off in all containers. That says nothing about the user's wish, so it is overridden.
    """
    # Choose source addresses only from the outgoing interface. Otherwise a container that masquerades for a
    # tunnel would prefer the tunnel's address, because tulle's address is deprecated (RFC 6724).
    sysctl.write({f"ipv6/conf/{interface}/use_oif_addrs_only": "1"})
    setting = f"ipv6/conf/{interface}/disable_ipv6"
    if engine.disables_ipv6 and sysctl.read(setting) == "1":
        sysctl.write({**settings(interface), setting: "0"})
    return sysctl.read(setting) == "0"


def turn_off(interface: str) -> None:
    """Turn IPv6 off for an interface in the calling thread's container, which removes its IPv6 addresses."""
    setting = f"ipv6/conf/{interface}/disable_ipv6"
    if sysctl.read(setting) == "0":
        sysctl.write({setting: "1"})


def added(
    index: int, addresses: Iterable[IPv4Interface], gateway_mac: str | None, serves_external_clients: bool
) -> list[Request]:
    """The requests that add the IPv6 addresses for these IPv4 addresses to a link, with their routes.

    The link must be up. With ``serves_external_clients``, packets from these addresses may leave through the
    host to any destination, as replies to external clients must.

    The addresses are added as deprecated, so that ``getaddrinfo`` still sorts IPv4 first: many servers listen
    on IPv4 only, and some clients try only the first address of a name.
    """
    ipv6 = [interface_with_prefix(address) for address in addresses]
    requests = [request for address in ipv6 for request in netlink.add_second_choice(index, address)]
    if gateway_mac is None:
        return requests
    sources = [address.ip for address in ipv6]
    requests += [*_gateway(index, gateway_mac), *reply_routing.reach_host_through(index, RESOLVER_6, sources)]
    if serves_external_clients:
        requests += reply_routing.reply_through(index, RESOLVER_6, sources)
    return requests


def engine_route(index: int, network: Network) -> list[Request]:
    """A route to Docker's own IPv6 subnet for this network, if there is one.

    On the host that created the network, Docker gives containers a second IPv6 address from that subnet, and
    ``docker inspect`` shows it. The route is ``yielding``: it ranks behind an existing route to that subnet.
    """
    subnet = network.engine_ipv6_subnet
    return [] if subnet is None else [netlink.on_link_route(index, subnet, yielding=True)]


def default_gateway(
    index: int, network: Network, addresses: Sequence[IPv4Interface], gateway_mac: str | None
) -> list[Request]:
    """Add a default route through the host, whose bridge has this MAC address.

    The route does no harm if the host has no IPv6 route, or gives the network no egress: the host then
    rejects the packets immediately, and applications try IPv4.
    """
    if not network.routed or gateway_mac is None or not addresses:
        return []
    return [
        *_gateway(index, gateway_mac),
        netlink.default_gateway(index, RESOLVER_6, with_prefix(addresses[0].ip)),
    ]


def _gateway(index: int, mac: str) -> list[Request]:
    return [
        netlink.on_link_route(index, IPv6Network(RESOLVER_6)),
        netlink.permanent_neighbour(index, RESOLVER_6, mac),
    ]


def has_gateway(inside: Rtnl, index: int) -> bool:
    """Whether a link has the permanent neighbour entry of its gateway. Raises OSError."""
    found = inside.get(netlink.find_neighbour(index, RESOLVER_6))
    return bool(found and found.is_permanent)


def has_external_route() -> bool:
    """Whether the calling thread's container reaches other networks over IPv4. Sends no packet."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        try:
            any_socket.connect(_INTERNET)
        except OSError:
            return False
    return True


def removed(index: int, addresses: Iterable[IPv4Interface]) -> list[Request]:
    """Remove the IPv6 addresses for these IPv4 addresses from a link."""
    return [netlink.delete_address(index, interface_with_prefix(address)) for address in addresses]


def current(endpoints: Sequence[Endpoint]) -> list[Endpoint]:
    """These endpoints, with ``ipv6`` set to whether they have all their IPv6 addresses now.

    This blocks. Raises OSError.
    """
    with Rtnl() as rtnl:
        found = []
        for endpoint in endpoints:
            link = find_link(rtnl, endpoint.veth) if endpoint.container.reference else None
            actual = set() if link is None else _inside(rtnl, link)
            expected = {_PREFIX + address.ip.packed for address in endpoint.addresses}
            has_all = bool(actual) and expected <= actual
            found.append(endpoint if endpoint.ipv6 == has_all else replace(endpoint, ipv6=has_all))
        return found


def _inside(rtnl: Rtnl, link: Link) -> set[bytes]:
    """The IPv6 addresses at the container's end of this host-side veth; none if the container has exited.

    This runs for many containers, so it decodes only the addresses from the kernel's response.
    """
    if link.peer_namespace is None or link.peer_namespace < 0:
        return set()  # the other end is still on the host, or its namespace is being removed
    request = _MESSAGE.pack(socket.AF_INET6, 0, 0, 0, link.peer)  # ``peer``: the index of the other end
    try:
        responses = rtnl.request(
            netlink.GETADDR, DUMP, request + attribute(_NAMESPACE, struct.pack("=i", link.peer_namespace))
        )
    except OSError as error:
        if error.errno not in GONE:
            raise
        return set()
    return {dict(attributes(body[_MESSAGE.size :])).get(_ADDRESS, b"") for _, body in responses}
