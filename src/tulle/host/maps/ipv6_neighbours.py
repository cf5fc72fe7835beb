"""Lets the eBPF forwarding tables, which only have room for IPv4 addresses, refer to neighbours with IPv6
underlay addresses.

In these tables, each such neighbour has a placeholder IPv4 address, its *stand-in*
(``datapath.tables.stand_in``). Two further maps translate. For sending, ``ipv6_neighbours`` has the remote
and local IPv6 address for each short id. For receiving, ``ipv6_numbers`` has the stand-in of each IPv6 source
address.

If a hop's local address is ``BY_ROUTE``, the routing table chooses it, and the map has zeros instead.
"""

import socket
from collections.abc import Mapping
from typing import Any

from tulle.datapath.tables import BY_ROUTE, Hop, ShortId, Tables, stand_in
from tulle.host.bpf.layout import Ipv6Addresses
from tulle.host.bpf.map import Map

_ANY = bytes(16)


class Ipv6Neighbours:
    """Writes the two maps, and converts forwarding tables between real addresses and stand-ins."""

    def __init__(self, addresses: Map[ShortId, Ipv6Addresses], stand_ins: Map[bytes, str]) -> None:
        self._addresses = addresses  # the map ``ipv6_neighbours``
        self._stand_ins = stand_ins  # the map ``ipv6_numbers``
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
        stand_in_of = stand_ins(tables)

        def translate(hop: Hop) -> Hop | None:
            """None drops the hop: the kernel cannot use an IPv6 address that has no stand-in."""
            if ":" not in hop.remote_ip:
                return hop
            ipv4 = stand_in_of.get(hop.remote_ip)
            return None if ipv4 is None else Hop(ipv4, BY_ROUTE)

        return tables.translated(translate)

    def from_kernel(self, tables: Tables) -> Tables:
        """Replace the stand-ins by IPv6 addresses, in tables that were read from the kernel."""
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
        """Each of the two maps, with the entries that it needs for these tables."""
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
    """The hop of each neighbour with an IPv6 address.

    Most of these hops are in ``tables.direct``, which has the neighbours' current addresses. But a neighbour
    whose daemon has restarted may reconnect over IPv4. ``direct`` then has its IPv4 address, while frames
    still take the old IPv6 hop in ``routes``. So such hops are included too.
    """
    current_ips = {hop.remote_ip for hop in tables.direct.values()}
    old_hops = [(peer, hop) for peer, hop in tables.routes.items() if hop.remote_ip not in current_ips]
    return {peer: hop for peer, hop in (*old_hops, *tables.direct.items()) if ":" in hop.remote_ip}


def _hop(addresses: Ipv6Addresses) -> Hop:
    remote, local = (socket.inet_ntop(socket.AF_INET6, address) for address in addresses)
    return Hop(remote, local if addresses.local != _ANY else BY_ROUTE)


def _packed(ip: str) -> bytes:
    return _ANY if ip == BY_ROUTE else socket.inet_pton(socket.AF_INET6, ip)
