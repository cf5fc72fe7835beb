"""Lets the eBPF forwarding tables, which only have room for IPv4 addresses, refer to neighbours with IPv6
underlay addresses.

Each such neighbour has a placeholder IPv4 address there, its stand-in (``datapath.tables.stand_in``). For
sending, one map has each neighbour's IPv6 addresses. For receiving, another map has the stand-in of each IPv6
source address.

A hop has the local source address too; ``BY_ROUTE`` leaves it to the routing table.
"""

import socket
from collections.abc import Mapping
from typing import Any

from tulle.datapath.tables import BY_ROUTE, Hop, ShortId, Tables, stand_in
from tulle.host.bpf.layout import Ipv6Addresses
from tulle.host.bpf.map import Map

_ANY = bytes(16)


class Ipv6Neighbours:
    def __init__(self, addresses: Map[ShortId, Ipv6Addresses], stand_ins: Map[bytes, str]) -> None:
        self._addresses = addresses
        self._stand_ins = stand_ins
        self._are_empty = False
        """Whether both maps are known to be empty. A previous daemon may have left entries."""

    def to_kernel(self, tables: Tables) -> Tables:
        """Write the IPv6 addresses to the maps, and return the tables with stand-ins in their place."""
        if not any(":" in address for address in tables.remote_ips()):
            return tables
        self._are_empty = False
        for kernel_map, entries in self._entries(tables):
            for key, value in entries.items():
                if kernel_map.get(key) != value:
                    kernel_map.set(key, value)
        names = stand_ins(tables)

        def translate(hop: Hop) -> Hop | None:
            if ":" not in hop.remote_ip:
                return hop
            name = names.get(hop.remote_ip)
            return None if name is None else Hop(name, BY_ROUTE)

        return tables.translated(translate)

    def from_kernel(self, tables: Tables) -> Tables:
        """The tables of a previous daemon with addresses in place of the stand-ins."""
        hops = {stand_in(peer): _hop(addresses) for peer, addresses in self._addresses.items()}
        return tables.translated(lambda hop: hops.get(hop.remote_ip, hop))

    def forget_others(self, tables: Tables) -> None:
        """Remove all entries that these tables do not need."""
        if self._are_empty:
            return
        needed = self._entries(tables)
        for kernel_map, entries in needed:
            for key in [key for key, _ in kernel_map.items() if key not in entries]:
                kernel_map.delete(key)
        self._are_empty = not any(entries for _, entries in needed)

    def _entries(self, tables: Tables) -> list[tuple[Map[Any, Any], Mapping[Any, Any]]]:
        """What each map must have."""
        addresses = {
            peer: Ipv6Addresses(_packed(hop.remote_ip), _packed(hop.local_ip))
            for peer, hop in _over_ipv6(tables).items()
        }
        senders = {pair.remote: stand_in(peer) for peer, pair in addresses.items()}
        return [(self._addresses, addresses), (self._stand_ins, senders)]


def stand_ins(tables: Tables) -> dict[str, str]:
    """The stand-in of each neighbour's IPv6 address."""
    return {hop.remote_ip: stand_in(peer) for peer, hop in _over_ipv6(tables).items()}


def _over_ipv6(tables: Tables) -> dict[ShortId, Hop]:
    """The neighbours with IPv6 addresses. Most are in ``direct``, the neighbours' current addresses.

    But a neighbour whose daemon has restarted may connect over IPv4. ``direct`` then has its IPv4 address,
    while frames still take the former IPv6 hop in ``routes``.
    """
    known = {hop.remote_ip for hop in tables.direct.values()}
    former = [(peer, hop) for peer, hop in tables.routes.items() if hop.remote_ip not in known]
    return {peer: hop for peer, hop in (*former, *tables.direct.items()) if ":" in hop.remote_ip}


def _hop(addresses: Ipv6Addresses) -> Hop:
    remote, local = (socket.inet_ntop(socket.AF_INET6, address) for address in addresses)
    return Hop(remote, local if addresses.local != _ANY else BY_ROUTE)


def _packed(ip: str) -> bytes:
    return _ANY if ip == BY_ROUTE else socket.inet_pton(socket.AF_INET6, ip)
