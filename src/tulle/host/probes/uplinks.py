"""Checks whether this host's route to an external subnet works. Egress gateways use this to fail over.

``NextHops`` checks the route, the link state and the neighbour table; ``Ping`` checks one address. The
*witnesses* are the neighbours whose ARP replies show that the path works: the router or, for a directly
connected subnet, a few machines in it.

Everything works in the calling thread's network namespace.
"""

import secrets
import socket
import struct
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network

from tulle.datapath.checksum import checksum
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Route
from tulle.host.reconcile.routing_rules import OWN_TABLES
from tulle.resources.egress import INTERNET, Address, RouteFailure, Subnet, examples

# Masks of neighbour states (NUD_*).
_REACHABLE = 0x02
_SILENT = 0x01 | 0x20  # incomplete or failed
_FIXED = 0x40 | 0x80  # no ARP or permanent, so the neighbour cannot be probed
_MAX_WITNESSES = 4
"""Limit for the neighbours that are probed in a directly connected subnet."""
_ECHO = struct.Struct("!BBHI")  # type, code, checksum, and a number that the reply repeats
_ICMP = {4: (socket.IPPROTO_ICMP, 8, 0), 6: (socket.IPPROTO_ICMPV6, 128, 129)}
"""The protocol, and the types of request and reply."""

RouteRank = tuple[bool, bool]
"""Whether a route is for IPv4, and whether it is more specific than a default route. Higher is better."""
LOWEST_RANK: RouteRank = False, False


def attached_subnets() -> dict[Subnet, int]:
    """The subnets in which this host has an address, with the index of the link. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        found = rtnl.dump(netlink.list_all_addresses())
    return {  # ``peer`` is the address itself, except on a point-to-point link, where it is the other end
        ip_network((address.peer, address.prefix_length), strict=False): address.link
        for address in found
        if address.prefix_length and address.peer
    }


def mac_towards(subnet: Subnet) -> str:
    """The MAC address of the interface through which packets to a subnet leave. Blocking. Raises OSError.

    Returns "" without a route, and "none" if the interface has no MAC address.
    """
    with Rtnl() as rtnl:
        route = _route(rtnl, subnet)
        link = None if route is None else rtnl.get(netlink.get_link_by_index(route.link))
    return "" if link is None else link.mac or "none"


def _route(rtnl: Rtnl, subnet: Subnet, flags: int = 0) -> Route | None:
    """The route to a subnet; None without one. Routes in tulle's own tables do not count. Sends no packet."""
    for address in examples(subnet):  # an address in it; for the internet, one of each IP version
        fields = {"family": netlink.FAMILY[address.version], "dst_len": address.max_prefixlen, "flags": flags}
        if address.version == 4:  # without this flag, IPv4 reports the main table for every route
            fields["flags"] |= netlink.LOOKUP_TABLE
        route = rtnl.get(replace(netlink.find_route(address), fields=fields))
        if route is not None and route.table not in OWN_TABLES:
            return route
    return None


class NextHops:
    """Probes the witnesses of the path to one subnet. Call ``problem`` periodically.

    Witnesses only need to answer ARP or neighbour discovery, which no firewall drops. The path also counts as
    broken while its route is worse than the best route seen so far: the default route instead of a specific
    route, or IPv6 instead of IPv4.
    """

    def __init__(self, subnet: Subnet, best_rank: RouteRank = LOWEST_RANK) -> None:
        self._subnet = subnet
        self._witnesses: list[str] = []
        self.best_rank = best_rank
        """The rank of the best route so far."""

    def problem(self, attached: dict[Subnet, int]) -> str:
        """Why the path does not work; "" if no problem is known. Blocking. Raises OSError.

        It also starts the probes whose results the next call reads. ``attached`` is from
        ``attached_subnets``.
        """
        with Rtnl() as rtnl:
            route = _route(rtnl, self._subnet)  # the link and the router that a packet would take
            entry = _route(rtnl, self._subnet, netlink.FIB_MATCH)  # the table's entry, with its prefix
            if route is None or entry is None:
                return RouteFailure.NO_ROUTE
            # For an attached subnet, check its own link. If that is down, the lookup has found the default
            # route, whose link is up but does not reach the subnet.
            index = attached.get(self._subnet) or route.link
            link = rtnl.get(netlink.get_link_by_index(index))
            if link is None or not (link.is_up and link.has_carrier):
                return RouteFailure.LINK_DOWN
            is_ipv4 = entry.family == socket.AF_INET
            # For the internet, the default route is as good as any.
            is_specific = not entry.is_default and self._subnet != INTERNET
            rank = is_ipv4, is_specific
            if rank < self.best_rank:
                return RouteFailure.WORSE_ROUTE
            self.best_rank = rank
            return self._probe_witnesses(rtnl, route)

    def _probe_witnesses(self, rtnl: Rtnl, route: Route) -> str:
        """Start new probes, and report a problem if the earlier probes of all witnesses got no reply."""
        index, router = route.link, route.gateway
        listed = rtnl.dump(netlink.list_neighbours(index))
        states = {neighbour.ip: neighbour.state for neighbour in listed}
        self._witnesses = [router] if router else self._choose_witnesses(states)
        probed = [witness for witness in self._witnesses if not states.get(witness, 0) & _FIXED]
        rtnl.send([netlink.probe_neighbour(index, next_hop) for next_hop in probed])
        if probed and all(states.get(witness, 0) & _SILENT for witness in self._witnesses):
            return f"{', '.join(probed)} {'does' if len(probed) == 1 else 'do'} not answer"
        return ""

    def _choose_witnesses(self, states: dict[str, int]) -> list[str]:
        """Choose the witnesses in a directly connected subnet. ``states`` has each neighbour's state.

        The order of preference is: witnesses that still have a MAC address, reachable neighbours, the other
        witnesses, and other neighbours with a MAC address. So a witness that has become silent stays in the
        list, until a reachable neighbour displaces it.
        """
        if self._subnet == INTERNET:  # without a router, no neighbour shows that the internet is reachable
            return []
        resolved = [address for address, state in states.items() if state and not state & (_SILENT | _FIXED)]
        reachable = [address for address in resolved if states[address] & _REACHABLE]
        kept = [witness for witness in self._witnesses if witness in resolved]
        best_first = dict.fromkeys([*kept, *reachable, *self._witnesses, *resolved])
        return [address for address in best_first if ip_address(address) in self._subnet][:_MAX_WITNESSES]


class Ping:
    """One echo request, which is sent on creation. Poll ``is_answered``; nothing blocks. Raises OSError."""

    def __init__(self, address: Address) -> None:
        protocol, request, self._reply = _ICMP[address.version]
        self._version, self._number = address.version, secrets.randbits(32)
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(netlink.FAMILY[address.version], kind, protocol)
        summed = checksum(_ECHO.pack(request, 0, 0, self._number))  # the kernel replaces the IPv6 checksum
        with suppress(OSError):  # without a route, there is no reply either
            self._socket.connect((str(address), 0))
            self._socket.send(_ECHO.pack(request, 0, summed, self._number))

    def is_answered(self) -> bool:
        while True:
            try:
                packet = self._socket.recv(128)
            except OSError:  # nothing more has arrived, or an error of a router
                return False
            message = packet[(packet[0] & 15) * 4 :] if self._version == 4 else packet  # skip the IP header
            if message[:1] == bytes([self._reply]) and message[4:8] == self._number.to_bytes(4):
                return True

    def close(self) -> None:
        self._socket.close()
