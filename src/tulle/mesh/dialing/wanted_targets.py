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
    """The usable addresses of the ``hosts`` to dial. ``own_families``: ``is_ipv6`` of our own addresses."""
    # A present host takes precedence, because it may have replaced a lost host and have its address.
    owners = book.owners(hosts & absent) | book.owners(hosts - absent)
    own = book.announced(me)
    usable = ((at, host) for at, host in owners.items() if is_ipv6(at[0]) in own_families and at not in own)
    return dict(islice(usable, MAX_DISCOVERED_TARGETS))
