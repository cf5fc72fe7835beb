"""Allocates addresses on isolated networks, without messages between hosts.

IPAM's ring records owners only for the shared network's address range, the *shared range*. An isolated
network has no ring of its own. Instead, its addresses are mapped to addresses in the reserve, their
*stand-ins*. A host allocates an address together with a stand-in that it owns, so the ring keeps the
network's addresses unique too. For example, the subnet 10.9.0.0/20 has these parts:

    10.9.0.0/22    for the Docker Engine that created the network, and for addresses that users choose
    10.9.4.0/22    ``Shares``: each address stands for a piece of 32 addresses, and these cover the reserve
    10.9.8.0/21    ``Window``: each address stands for one address, in one /21 of the reserve

Hosts normally allocate from the window. But the window maps to only a part of the reserve, in which a host
may own nothing. Such a host allocates from the shares instead, whose pieces cover the whole reserve. So each
side of a partition has addresses for every network. Docker's part is the lowest, because Docker allocates the
lowest addresses first.

A network with an ``ip_range`` divides that range in the same way, instead of its subnet (``Network.pool``).
"""

import math
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import msgspec

from tulle.ipam.ring import Range
from tulle.networks.network import Network, number_of

MAX_BITS = 15
"""The reserve has at most 2**MAX_BITS addresses: half of a /16, the largest subnet of a network."""

MIN_PIECE_SIZE = 16
"""Minimum number of addresses of the reserve that represent one address in ``Shares``."""

MIN_POOL_SIZE = 8
"""In a smaller pool, the window has no usable address."""


def reserve_of(allocation_range: IPv4Network) -> IPv4Network:
    """The reserve of this range: its end, and at most half of it."""
    range_bits = 32 - allocation_range.prefixlen
    reserve_bits = min(MAX_BITS, range_bits - 1)
    range_end = int(allocation_range.broadcast_address) + 1
    return IPv4Network((range_end - (1 << reserve_bits), 32 - reserve_bits))


class Window(msgspec.Struct, frozen=True):
    """Maps addresses in the upper half of a network's subnet, one to one, to their stand-ins."""

    network: Network
    ring: IPv4Network  # the stand-ins: a subnet of the shared range, whose owners IPAM's ring records
    first: int  # the address of the network that corresponds to the first address of ``ring``

    @classmethod
    def of(cls, network: Network, allocation_range: IPv4Network) -> Window:
        """The window of a network. Small networks use different parts of the reserve, so that they do not
        compete for addresses.

        If the network's subnet is a part of the shared range, each address is its own stand-in.
        """
        if network.range.subnet_of(allocation_range):
            return cls(network, ring=network.range, first=int(network.range.network_address))
        reserve = reserve_of(allocation_range)
        half = max(1, network.pool.num_addresses // 2)
        size = min(half, reserve.num_addresses)
        index = number_of(network.id) % (reserve.num_addresses // size)
        upper_half = int(network.pool.network_address) + half
        return cls(network, ring=_nth_subnet(reserve, index, size), first=upper_half)

    def contains(self, address: IPv4Address) -> bool:
        """Whether this address of the network is in the window. The two ends are left out, because their
        stand-ins would be the network address and the broadcast address of ``ring``."""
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
    piece's address on the network. As the stand-in, it also allocates one arbitrary address of the piece.
    That keeps any other host from getting the whole piece, and leaves the rest of the piece as stand-ins for
    other networks. A subnet inside the shared range has no shares.
    """

    network: Network
    reserve: IPv4Network
    first: int  # the address of the network that the first piece represents
    count: int  # the number of pieces, and so of addresses

    @classmethod
    def of(cls, network: Network, allocation_range: IPv4Network) -> Shares:
        quarter, reserve = network.pool.num_addresses // 4, reserve_of(allocation_range)
        inside = network.range.subnet_of(allocation_range)
        count = 0 if inside else min(quarter, reserve.num_addresses // MIN_PIECE_SIZE)
        return cls(network, reserve, first=int(network.pool.network_address) + quarter, count=count)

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
    """Find the stand-ins among the addresses ``held`` by one container.

    ``held`` mixes its real addresses, on any network, with the addresses of the reserve that it holds only to
    represent them. The prefix length tells them apart: a real address has its network's, and a stand-in that
    of the window's ``ring`` or of its piece.
    """
    held = list(held)
    window, shares = Window.of(network, allocation_range), Shares.of(network, allocation_range)
    found: set[IPv4Interface] = set()
    for address in held:
        if address.network != network.range:  # not an address on this network
            continue
        if address.network.subnet_of(allocation_range):  # it is its own stand-in, and needs no other
            continue
        if window.contains(address.ip):
            found.add(window.in_ring(address.ip))
        elif (piece := shares.piece(address.ip)) is not None:
            found.update(other for other in held if other.network == piece)
    return found.intersection(held)
