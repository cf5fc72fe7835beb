"""Allocates addresses on isolated networks, without messages between hosts.

A host that owns addresses of the reserve may allocate the corresponding addresses of a network. It allocates
both, so the ownership of the shared range keeps the network's addresses unique too. For 10.9.0.0/20:

    10.9.0.0/22    for the Docker Engine that created the network, and for addresses that users choose
    10.9.4.0/22    ``Shares``: each address stands for a piece of 32 addresses, and these cover the reserve
    10.9.8.0/21    ``Window``: each address stands for one address, in one /21 of the reserve

Hosts allocate from the window. A host that owns nothing in that part of the reserve allocates its shares. So
each side of a partition has addresses for every network. Docker allocates the lowest addresses first.

A network with an ``ip_range`` divides that range in the same way, instead of its subnet (``Network.pool``).
"""

import math
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import msgspec

from tulle.ipam.ring import Range
from tulle.networks.network import Network, number_of

MAX_BITS = 15
"""The size of the reserve, as a power of two: half of the largest subnet of a network."""

MIN_PIECE_SIZE = 16
"""Minimum number of addresses of the reserve that represent one address in ``Shares``."""

MIN_POOL_SIZE = 8
"""In a smaller pool, the window has no usable address."""


def reserve_of(allocation_range: IPv4Network) -> IPv4Network:
    """The reserve of this range, at most half of it."""
    bits = min(MAX_BITS, 31 - allocation_range.prefixlen)
    return IPv4Network((int(allocation_range.broadcast_address) + 1 - (1 << bits), 32 - bits))


class Window(msgspec.Struct, frozen=True):
    """Maps the network's addresses from ``first`` on, one to one, to the subnet ``ring`` of the shared range,
    whose ownership IPAM's ring records."""

    network: Network
    ring: IPv4Network
    first: int

    @classmethod
    def of(cls, network: Network, allocation_range: IPv4Network) -> Window:
        """The window of a network. Small networks use different parts of the reserve, so that they do not
        compete for addresses.

        If the subnet is a part of the shared range, each address represents itself.
        """
        if network.range.subnet_of(allocation_range):
            return cls(network, network.range, int(network.range.network_address))
        reserve = reserve_of(allocation_range)
        half = max(1, network.pool.num_addresses // 2)
        size = min(half, reserve.num_addresses)
        index = number_of(network.id) % (reserve.num_addresses // size)
        return cls(network, _nth_subnet(reserve, index, size), int(network.pool.network_address) + half)

    def contains(self, address: IPv4Address) -> bool:
        """Whether this address of the network is in the window, whose first and last are not used."""
        return self.first < int(address) < self.first + self.ring.num_addresses - 1

    def in_ring(self, address: IPv4Address) -> IPv4Interface:
        """The address of the shared range that represents an address of the network."""
        offset = int(address) - self.first
        return IPv4Interface((int(self.ring.network_address) + offset, self.ring.prefixlen))

    def on_network(self, held: IPv4Address) -> IPv4Interface:
        """The address of the network that an address of the shared range represents."""
        offset = int(held) - int(self.ring.network_address)
        return IPv4Interface((self.first + offset, self.network.range.prefixlen))


class Shares(msgspec.Struct, frozen=True):
    """Divides the second quarter of a network's subnet among the hosts. Each of its addresses is represented
    by a *piece* of the reserve.

    The pieces have the same size and cover the whole reserve. A host that owns a whole piece may allocate the
    address, and holds any address of the piece meanwhile. So no other host can own the whole piece, and
    networks do not compete for pieces. A subnet inside the shared range has no shares.
    """

    network: Network
    reserve: IPv4Network
    first: int
    count: int

    @classmethod
    def of(cls, network: Network, allocation_range: IPv4Network) -> Shares:
        quarter, reserve = network.pool.num_addresses // 4, reserve_of(allocation_range)
        inside = network.range.subnet_of(allocation_range)
        count = 0 if inside else min(quarter, reserve.num_addresses // MIN_PIECE_SIZE)
        return cls(network, reserve, int(network.pool.network_address) + quarter, count)

    def piece(self, address: IPv4Address) -> IPv4Network | None:
        """The piece that represents this address; None if there is none."""
        index = int(address) - self.first
        return self._piece_at(index) if 0 <= index < self.count else None

    def of_owner(self, owned: Iterable[Range]) -> Iterator[tuple[IPv4Address, IPv4Network]]:
        """The addresses that the owner of these ranges may allocate, with their pieces."""
        if not self.count:
            return
        reserve_start = int(self.reserve.network_address)
        for part in owned:
            # Round inwards: the host must own the whole piece.
            first_index = math.ceil((part.start - reserve_start) / self._piece_size)
            end_index = math.floor((part.end - reserve_start) / self._piece_size)
            for index in range(max(first_index, 0), min(end_index, self.count)):
                yield IPv4Address(self.first + index), self._piece_at(index)

    @property
    def _piece_size(self) -> int:
        return self.reserve.num_addresses // self.count

    def _piece_at(self, index: int) -> IPv4Network:
        return _nth_subnet(self.reserve, index, self._piece_size)


def _nth_subnet(parent: IPv4Network, index: int, size: int) -> IPv4Network:
    """``size``: the number of addresses in each subnet, a power of two."""
    host_bits = size.bit_length() - 1
    return IPv4Network((int(parent.network_address) + index * size, 32 - host_bits))


def stand_ins(
    network: Network, allocation_range: IPv4Network, held: Iterable[IPv4Interface]
) -> set[IPv4Interface]:
    """Among the addresses ``held`` by one container: the addresses of the reserve that it holds only because
    they represent its addresses on this network.
    """
    held = list(held)
    window, shares = Window.of(network, allocation_range), Shares.of(network, allocation_range)
    found: set[IPv4Interface] = set()
    for address in held:
        if address.network != network.range or address.network.subnet_of(allocation_range):
            continue
        if window.contains(address.ip):
            found.add(window.in_ring(address.ip))
        elif (piece := shares.piece(address.ip)) is not None:
            found.update(other for other in held if other.network == piece)
    return found.intersection(held)
