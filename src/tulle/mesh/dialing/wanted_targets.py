"""Computes which addresses should have a ``DialTarget``, and which host is looked for at each."""

from collections.abc import Iterable, Mapping, Set
from itertools import islice

from tulle.mesh.dialing.address_book import AddressBook
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS

MAX_DISCOVERED_TARGETS = 2 * MAX_PEERS
"""Limits how many addresses other peers can make us dial."""


def wanted_targets(
    configured: Iterable[Address], discovered: Mapping[Address, PeerName]
) -> dict[Address, PeerName | None]:
    """The peer to look for at each address. A configured address accepts any peer, so its value is None."""
    return {**discovered, **dict.fromkeys(configured)}


def discovered_targets(
    book: AddressBook, hosts: Set[PeerName], absent: Set[PeerName], me: PeerName, own_families: Set[bool]
) -> dict[Address, PeerName]:
    """The usable addresses of the ``hosts`` to dial, each with the host to look for there.

    ``absent``: the hosts that are not in the topology. ``own_families``: the IP versions that this host has,
    with False for IPv4 and True for IPv6.
    """
    # A host in the topology takes precedence: it may have replaced an absent host, and taken its address.
    owners = book.owners(hosts & absent) | book.owners(hosts - absent)
    own = book.announced(me)
    usable = ((at, host) for at, host in owners.items() if is_ipv6(at[0]) in own_families and at not in own)
    return dict(islice(usable, MAX_DISCOVERED_TARGETS))
