"""Counts the hosts that the operator specified as targets at launch. They vote in the IPAM bootstrap, which
needs their number to compute a majority.
"""

from collections.abc import Iterable

import msgspec

from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.views import TargetView


class NamedHosts(msgspec.Struct, frozen=True):
    """The hosts behind the addresses and DNS names given at launch."""

    count: int  # how many hosts there are
    own: int  # how many of them are this host itself
    found: frozenset[PeerName]  # the peers that have responded
    missing: int  # how many have not responded yet


def named_hosts(views: Iterable[TargetView]) -> NamedHosts:
    """Count the hosts behind all configured targets. ``views`` has one entry for each address of a target."""
    by_name: dict[str, list[TargetView]] = {}
    for view in views:
        if view.configured:
            by_name.setdefault(view.target, []).append(view)
    counted = [_hosts_of_target(addresses) for addresses in by_name.values()]
    return NamedHosts(
        count=sum(hosts.count for hosts in counted),
        own=sum(hosts.own for hosts in counted),
        found=frozenset().union(*(hosts.found for hosts in counted)),
        missing=sum(hosts.missing for hosts in counted),
    )


def _hosts_of_target(addresses: list[TargetView]) -> NamedHosts:
    """Count the hosts behind one target, which may be a DNS name with many addresses.

    An IPv4 and an IPv6 address usually belong to the same host, so only the IP version with more addresses is
    counted.
    """
    over_ipv6 = sum(view.address is not None and is_ipv6(view.address[0]) for view in addresses)
    count = max(over_ipv6, len(addresses) - over_ipv6)
    # ``never``: the address is not dialled again, which is taken to mean that it is our own.
    own = min(count, sum(view.never for view in addresses))
    others = {view.peer for view in addresses if view.peer is not None and not view.never}
    unanswered = sum(view.peer is None and not view.never for view in addresses)
    peers = frozenset(view.peer for view in addresses if view.peer is not None)
    # A host that has responded at one of its two addresses is not missing.
    missing = min(unanswered, max(0, count - own - len(others)))
    return NamedHosts(count, own, peers, missing)
