"""Decides which network an address belongs to on one host, where the subnets of isolated networks overlap.

Two isolated networks may both have a container with the same address. But the host's IP stack, which handles
egress and published ports, can route that address to only one of the networks: the address's *winner*.
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from tulle.networks.network import Network
from tulle.networks.subnets import rivals


class AddressUse(NamedTuple):
    """This host's IP stack needs to route ``address`` to a container on ``network``."""

    address: IPv4Address
    network: Network


class Overlaps:
    """The ``networks`` that overlap another network, and the ``subnets`` that they have in common."""

    def __init__(self, networks: Iterable[Network] = ()) -> None:
        every = list(networks)
        self._rivals = rivals(every)
        self.networks = [network for network in every if network.id in self._rivals]
        self.subnets = frozenset(subnet for network in self.networks for subnet in self.subnets_of(network))

    def rivals_of(self, network: Network) -> Sequence[Network]:
        """The networks whose subnets overlap this network's subnet."""
        return self._rivals.get(network.id, ())

    def subnets_of(self, network: Network) -> set[IPv4Network]:
        """The parts of a network's subnet that another network has too."""
        return {
            rival.range if rival.range.subnet_of(network.range) else network.range
            for rival in self.rivals_of(network)
        }

    def __contains__(self, address: IPv4Address) -> bool:
        return any(address in subnet for subnet in self.subnets)


class Winners:
    """The winner of each ambiguous address: the network of its first use. Other networks' uses are
    ``refused``.

    ``served`` are the networks for which this host is an egress gateway. A gateway does not know of remote
    containers that have no DNS name. So an address without a known use goes to the first served network that
    contains it.
    """

    def __init__(self, uses: Iterable[AddressUse] = (), served: Iterable[Network] = ()) -> None:
        self.used: dict[IPv4Address, Network] = {}
        self.refused: list[AddressUse] = []
        for use in uses:
            winner = self.used.setdefault(use.address, use.network)
            if winner != use.network and use not in self.refused:
                self.refused.append(use)
        self.defaults: dict[IPv4Network, Network] = {}
        """The winners of unused addresses. No subnet is inside an earlier subnet, so the first match is
        also the longest."""
        for network in served:
            if not any(map(network.range.subnet_of, self.defaults)):
                self.defaults[network.range] = network

    def of(self, address: IPv4Address) -> Network | None:
        defaults = (network for subnet, network in self.defaults.items() if address in subnet)
        return self.used.get(address) or next(defaults, None)

    def prefixes(self) -> dict[IPv4Network, Network]:
        """All winners as a table in which the longest prefix wins."""
        return self.defaults | {IPv4Network(address): network for address, network in self.used.items()}


class OverlapState:
    """This host's current overlaps and winners. Only ``features/overlaps`` writes them."""

    def __init__(self) -> None:
        self.overlaps, self.winners = Overlaps(), Winners()
