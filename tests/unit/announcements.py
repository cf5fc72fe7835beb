"""Builds the network advertisements of simulated hosts."""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from types import MappingProxyType

from tulle.networks.channel import NetworkChannel
from tulle.networks.host_advertisements import (
    has_isolated_address,
    has_route,
    has_shared_address,
    uses_network,
)
from tulle.networks.network import Network


def describe(
    channel: NetworkChannel,
    used: Sequence[Network],
    routes: Iterable[IPv4Network],
    addresses: Mapping[str, Iterable[IPv4Address]] = MappingProxyType({}),
    given: Iterable[IPv4Interface] = (),
) -> None:
    """Say all that a host uses."""
    facts = [*map(uses_network, used), *map(has_route, routes), *map(has_shared_address, given)]
    facts += [has_isolated_address(ident, one) for ident in addresses for one in addresses[ident]]
    channel.advertise("", None, facts)
    for network in used:
        channel.advertise(network.id, network, ())
