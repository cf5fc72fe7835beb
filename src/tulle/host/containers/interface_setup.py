"""Describes the configuration of the container's end of a veth pair: its sysctls, routes and neighbour
entries.

``veth`` applies them, whether tulle or an engine has set up the interface.

Each interface also gets a routing table of its own, selected by source address, so that replies leave through
the interface of their request even if another one has the default route.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface

from tulle.host.containers import ipv6_addresses, reply_routing
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Request
from tulle.networks.network import Network

_PATH_MTU_EXPIRES = "10"
"""Seconds until containers forget a small path MTU, as another transport may be in use by then."""


@dataclass(frozen=True, slots=True)
class InterfaceSetup:
    """Builds the netlink requests for the interface with this ``index``.

    ``resolver`` is the host's address as DNS server and default gateway, and ``bridge_mac`` the MAC address
    of the host's bridge. Both are None if DNS is turned off.

    ``serves_external_clients``: packets from the interface's addresses may leave through the host to any
    destination. Replies to external clients need that. But it also gives the container egress, so it is off
    where Docker's networks deny egress.
    """

    index: int
    network: Network
    addresses: Sequence[IPv4Interface]
    resolver: IPv4Address | None
    bridge_mac: str | None
    serves_external_clients: bool

    def ipv4_host_routes(self) -> list[Request]:
        """The neighbour entries for the host, and the interface's own routing table with its rules.

        Every host's bridge has the same resolver and gateway addresses, so permanent neighbour entries select
        the container's own host.
        """
        if self.bridge_mac is None:
            return []
        host_addresses = filter(None, (self.network.host_address, self.resolver))
        requests = [netlink.permanent_neighbour(self.index, ip, self.bridge_mac) for ip in host_addresses]
        if self.resolver is None:
            return requests
        sources = [address.ip for address in self.addresses]
        # Packets to the host itself always use this interface.
        requests += reply_routing.reach_host_through(self.index, self.resolver, sources)
        if not self.serves_external_clients:
            # The table gets its default route, but no rule that sends all packets there.
            return [*requests, reply_routing.reply_route(self.index, self.resolver)]
        # The link group lets ``reply_routing.follow_own_routes`` write rules that ignore this link's routes.
        requests.append(reply_routing.own_group(self.index))
        # The table gets its default route, and the rules that send packets from these addresses there.
        return requests + reply_routing.reply_through(self.index, self.resolver, sources)

    def ipv4_default_route(self) -> list[Request]:
        """The main table's default route, through the network's own gateway or else through the host."""
        if self.resolver is None or self.bridge_mac is None or self.network.internal:
            return []
        return [netlink.default_gateway(self.index, IPv4Address(self.network.gateway or self.resolver))]

    def ipv6_addresses_and_routes(self) -> list[Request]:
        return [
            *ipv6_addresses.added(self.index, self.addresses, self.bridge_mac, self.serves_external_clients),
            *ipv6_addresses.engine_route(self.index, self.network),
        ]

    def ipv6_default_route(self) -> list[Request]:
        return ipv6_addresses.default_gateway(self.index, self.network, self.addresses, self.bridge_mac)


def sysctls(interface: str) -> dict[str, str]:
    """Ignore router advertisements and redirects, forget small path MTUs soon, and keep the other addresses
    of a subnet when its primary address is removed.

    IPv4 redirects are accepted if either the interface or ``all`` allows them.
    """
    return {
        **ipv6_addresses.settings(interface),
        f"ipv4/conf/{interface}/accept_redirects": "0",
        "ipv4/conf/all/accept_redirects": "0",
        f"ipv4/conf/{interface}/promote_secondaries": "1",
        "ipv4/route/mtu_expires": _PATH_MTU_EXPIRES,
        "ipv6/route/mtu_expires": _PATH_MTU_EXPIRES,
    }


def address_removal(index: int, addresses: Sequence[IPv4Interface], has_ipv6: bool) -> list[Request]:
    ipv4 = [netlink.delete_address(index, address) for address in addresses]
    return [*ipv4, *(ipv6_addresses.removed(index, addresses) if has_ipv6 else ())]
