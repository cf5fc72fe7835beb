"""Chooses the subnet of a new network, without messages to other hosts.

Hosts with the same information choose the same subnet for the same network. So a network that is created on
both sides of a partition is usually one network afterwards. If the two sides give it different options, they
create two networks with different subnets.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from ipaddress import IPv4Network
from typing import NamedTuple

from tulle.errors import UserError
from tulle.networks.network import Network

PREFIX = 20
"""The prefix length of a chosen subnet. tulle can allocate 2,000 addresses in it (its upper half: see
``address_choice``), and 10.0.0.0/8 has 4,096 such subnets.
"""

PRIVATE = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))


class SubnetPool(NamedTuple):
    """The subnets of ``base`` with this prefix length."""

    base: IPv4Network
    prefixlen: int = PREFIX


def choose_subnet(
    wanted: Network, taken: Iterable[IPv4Network], pools: Sequence[SubnetPool] = ()
) -> IPv4Network:
    """Choose a subnet that overlaps none of ``taken``. Raises UserError if there is none.

    The ``pools`` are tried first, and then all private ranges. A default route (/0) in ``taken`` is ignored,
    because it overlaps every subnet.
    """
    ranges = sorted(
        (int(subnet.network_address), int(subnet.broadcast_address)) for subnet in taken if subnet.prefixlen
    )
    for subnet in _candidates(wanted.body, [*pools, *map(SubnetPool, PRIVATE)]):
        first, last = int(subnet.network_address), int(subnet.broadcast_address)
        if not any(start <= last and first <= end for start, end in ranges):
            return subnet
    raise UserError("no private subnet is free on all hosts; choose one with --subnet", 409)


def check_apart(subnet: IPv4Network, networks: Iterable[Network]) -> None:
    """Raise UserError if the subnet of a new network overlaps the subnet of one of these networks."""
    first, last = int(subnet.network_address), int(subnet.broadcast_address)
    for other in networks:
        if other.bounds[0] <= last and first <= other.bounds[1]:
            raise UserError(
                f"the network {other.name} has the subnet {other.subnet} already; choose another --subnet",
                409,
            )


def _candidates(body: bytes, pools: Iterable[SubnetPool]) -> Iterator[IPv4Network]:
    """All subnets of the pools, in an order that depends on the network's encoded definition, ``body``.

    A hash of ``body`` gives both the start and the stride (double hashing). With a fixed stride, all networks
    that start in a large taken range would get the first subnet after it. An odd stride reaches every subnet.
    """
    digest = int.from_bytes(blake2b(body, digest_size=8).digest())
    stride = (digest >> 32) | 1  # the upper half of the hash, made odd
    for base, prefixlen in pools:
        count = 1 << (prefixlen - base.prefixlen)
        for step in range(count):
            at = (digest + step * stride) % count
            yield IPv4Network((int(base.network_address) + (at << (32 - prefixlen)), prefixlen))


def rivals(networks: Iterable[Network]) -> dict[str, list[Network]]:
    """For each network with an overlapping subnet, by id, the networks that it overlaps."""
    # One sweep in the order of the first addresses. ``bounds`` is a network's first and last address.
    overlapping = defaultdict[str, list[Network]](list)
    before: list[Network] = []  # the earlier networks that reach as far as the current one
    for network in sorted(networks, key=lambda network: network.bounds[0]):
        before = [earlier for earlier in before if earlier.bounds[1] >= network.bounds[0]]
        for other in before:
            overlapping[network.id].append(other)
            overlapping[other.id].append(network)
        before.append(network)
    return dict(overlapping)


def private_part(routes: Iterable[IPv4Network]) -> frozenset[IPv4Network]:
    """The routes that overlap private ranges, without default routes and single addresses."""
    inside = (
        subnet for subnet in routes if subnet.prefixlen and any(subnet.overlaps(part) for part in PRIVATE)
    )
    return frozenset(subnet for subnet in inside if subnet.prefixlen < 32)
