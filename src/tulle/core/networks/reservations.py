"""Keeps the addresses that services have had on this host from going to other services.

A client may resolve a name only once, as nginx does, and outlive the service because it runs on another host.
If another service got the address, that client would reach the wrong service. So each address of a *replica*,
a container that is meant to return, stays reserved until its network is removed.

A reservation is *superseded* if its replica has had another address since. If a network has no other address,
the oldest superseded reservation is reused, and failing that, the oldest of the others.

Other hosts learn nothing of reservations. They cannot allocate a reserved address, because this host's IPAM
keeps its *stand-in*: the address in the cluster's range that a host must own to allocate the reserved
address (``networks.address_choice``). On the shared network, each address is its own stand-in.

This table is only in memory. Docker's driver stores the replicas, and refills the table at the start.
"""

from collections import Counter
from collections.abc import Callable
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.ipam.allocator import Allocator
from tulle.networks.address_choice import Shares, Window
from tulle.networks.network import Network


class _Use(NamedTuple):
    """The last use of an address. ``replica`` is empty for a one-off container, which reserves nothing."""

    replica: str
    stand_in: int | None  # what IPAM keeps; None for a one-off container, without IPAM, or if there is none


class Reservations:
    """The last use of each address (an integer). ``allocator`` returns None if IPAM is off."""

    def __init__(self, allocator: Callable[[], Allocator | None]) -> None:
        self._allocator = allocator
        self._uses: dict[str, dict[int, _Use]] = {}
        """By network ID and address, oldest first."""
        self._stand_ins = Counter[int]()  # a count, because several networks can use one stand-in

    def record(self, network: Network, address: int, replica: str) -> None:
        """Record that a container has an address, which replaces any earlier reservation of it.

        ``replica`` identifies the replica; it is empty for a one-off container, which reserves nothing.
        """
        self.forget(network.id, address)
        allocator, stand_in = self._allocator(), None
        if replica and allocator is not None:
            stand_in = _stand_in(allocator, network, IPv4Address(address))
            if stand_in is not None:
                self._stand_ins[stand_in] += 1
                # IPAM allocates a reserved address when no other is free. It allocates a firm reservation
                # only to a request for exactly that address.
                allocator.owned.reserve(stand_in, is_firm=network.isolated)
        self._uses.setdefault(network.id, {})[address] = _Use(replica, stand_in)

    def forget(self, network_id: str, address: int) -> None:
        uses = self._uses.get(network_id, {})
        use = uses.pop(address, None)
        if not uses:
            self._uses.pop(network_id, None)
        if use is not None and use.stand_in is not None:
            self._stand_ins[use.stand_in] -= 1
            if not self._stand_ins[use.stand_in] and (allocator := self._allocator()) is not None:
                del self._stand_ins[use.stand_in]
                allocator.owned.unreserve(use.stand_in)

    def network_ids(self) -> set[str]:
        return set(self._uses)

    def was_used(self, network: Network, address: int) -> bool:
        return address in self._uses.get(network.id, ())

    def is_reserved(self, network: Network, address: int) -> bool:
        use = self._uses.get(network.id, {}).get(address)
        return use is not None and bool(use.replica)

    def unreserved(self, network: Network) -> list[int]:
        """The addresses that one-off containers had last, oldest first."""
        return [address for address, use in self._uses.get(network.id, {}).items() if not use.replica]

    def latest(self, network_id: str) -> set[int]:
        """The last address of each replica."""
        uses = self._uses.get(network_id, {})
        # ``uses`` is oldest first, so each replica's last address overwrites its earlier addresses.
        by_replica = {use.replica: address for address, use in uses.items() if use.replica}
        return set(by_replica.values())

    def oldest_first(self, network: Network, superseded: bool) -> list[int]:
        """Either the superseded reservations, or each replica's ``latest`` address."""
        latest, uses = self.latest(network.id), self._uses.get(network.id, {})
        reserved = (address for address, use in uses.items() if use.replica)
        if superseded:
            return [address for address in reserved if address not in latest]
        return [address for address in reserved if address in latest]


def _stand_in(allocator: Allocator, network: Network, address: IPv4Address) -> int | None:
    """The address in the cluster's range that a host must own to allocate this one, if any.

    Two parts of an isolated network's subnet have stand-ins. Each address in its ``Window`` maps to a single
    address of the range. Each address in its ``Shares`` maps to a small subnet of the range, a *piece*.
    """
    whole = allocator.config.allocation_range
    if not network.isolated:
        return int(address) if address in whole else None
    if (window := Window.of(network, whole)).contains(address):
        return int(window.in_ring(address))
    piece = Shares.of(network, whole).piece(address)
    # Another host would need the whole piece, so it suffices to keep the piece's first address.
    return int(piece.network_address) if piece is not None else None
