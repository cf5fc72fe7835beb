"""Gossips the addresses of hosts that have more than one.

The topology lists only addresses that have connections. Without this channel, a multi-homed host could not be
found on its second underlay when the first fails, or by hosts that are only on the second.
"""

import struct
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address

from tulle.instant import Instant
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.networks.ipv6 import PREFIX
from tulle.node.peer_values import PeerValues
from tulle.node.reach import Interface, Reach

_VALUE = struct.Struct(">4s16sH4s4s2x")
"""Up to three IPv4 addresses and one IPv6 address. Before version 0.6, only the first of each were used."""
_NONE = bytes(_VALUE.size)
_MAX_IPV4 = 3


class AnnouncedAddresses(PeerValues):
    """The channel "tulle-addresses": IPv4 address, IPv6 address, mesh port, two more IPv4 addresses. Hosts
    with one address announce nothing, and hosts that used to have more announce zeros."""

    name = "tulle-addresses"
    what = "addresses"

    def __init__(self, me: PeerName, uid: int, port: int) -> None:
        super().__init__(me, uid, _NONE)
        del self._records[me]
        self._port = port
        self._has: frozenset[int] = frozenset()
        """The IP versions that this host has."""
        self._seen = -1
        self.of_others: Mapping[PeerName, tuple[Address, ...]] = {}
        """The addresses of other hosts, at the last call of ``changed``."""

    def set_own(self, interfaces: Mapping[Interface, Reach], now: Instant) -> None:
        """Set the addresses of this host, the most important of each family first."""
        reachable = [address.ip for address, reach in interfaces.items() if reach is Reach.NETWORK]
        outside = [ip for ip in reachable if not _is_nobody(ip)]
        self._has = frozenset(ip.version for ip in outside)
        ipv4 = [ip.packed for ip in outside if ip.version == 4][:_MAX_IPV4]
        ipv6 = [ip.packed for ip in outside if ip.version == 6][:1]
        first, second, third = [*ipv4, *[bytes(4)] * _MAX_IPV4][:_MAX_IPV4]
        several = len(ipv4) + len(ipv6) > 1
        value = _VALUE.pack(first, *ipv6 or [bytes(16)], self._port, second, third) if several else _NONE
        assert self._own is not None
        self._own = self._own._replace(value=value)
        if value != _NONE or self._me in self._records:
            self._announce(now)

    def changed(self) -> bool:
        """Whether ``of_others`` has changed since the last call."""
        if self._seen == self.generation:
            return False
        self._seen, before = self.generation, self.of_others
        values = {peer: self.value_of(peer) for peer in self._known if peer != self._me}
        self.of_others = {
            peer: addresses for peer, value in values.items() if value and (addresses := _addresses(value))
        }
        return self.of_others != before

    def reachable(self, peer: PeerName) -> list[Address]:
        """A peer's addresses in the IP versions that this host has."""
        return [at for at in self.of_others.get(peer, ()) if (6 if is_ipv6(at[0]) else 4) in self._has]


def _addresses(value: bytes) -> tuple[Address, ...]:
    """The announced addresses that are valid for a host."""
    first, ipv6, port, second, third = _VALUE.unpack(value)
    ips = (IPv4Address(first), IPv6Address(ipv6), IPv4Address(second), IPv4Address(third))
    return tuple((str(ip), port) for ip in ips if port and not _is_nobody(ip))


def _is_nobody(ip: IPv4Address | IPv6Address) -> bool:
    return ip.is_unspecified or ip.is_loopback or ip.is_link_local or ip.is_multicast or ip in PREFIX
