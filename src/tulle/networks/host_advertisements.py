"""What each host advertises about its networks, container addresses and routes, and queries over all hosts.

Each function at the top builds a ``Fact``, and its docstring says what that fact states. This host passes its
facts to ``advertise``, and ``note_channel`` gossips them as *notes*. ``HostAdvertisements`` reads the notes
of all hosts, and tells which host uses a network or an address.

A note's *number* encodes its kind and subject (``note_numbers``), and a host has one note for each number. A
fact is a number with one piece of that note's content, of which there are two forms:

- ``entries`` are texts. For example, the note ``ROUTES`` lists subnets.
- ``bits`` stand for a *block* of 256 addresses. For example, 10.32.5.7 is bit 7 in a note about 10.32.5.0.
  A block's *index* is its first address divided by 256.

The inherited ``_notes[peer][number]`` has all notes that are not empty. ``_latest`` returns an empty note in
place of a missing one. An ``ident`` is a network's ID.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from enum import IntEnum, auto
from functools import reduce
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from operator import or_
from typing import NamedTuple, override

from tulle.mesh.peername import PeerName
from tulle.networks import note_numbers
from tulle.networks.network import Network
from tulle.networks.note_channel import Advertisement, AdvertisementKey, NoteChannel
from tulle.networks.note_channel import Fact as Fact
from tulle.networks.note_numbers import BLOCK_SIZE


class AddressBlock(NamedTuple):
    """The containers in a block of 256 addresses of the shared network.

    ``bits`` has one bit for each address, which is 1 if a container has it. ``prefixlen`` is the longest
    prefix length among these addresses.
    """

    bits: bytes
    prefixlen: int


class Topic(IntEnum):
    """A kind of change that callers react to. When a host's notes are dropped because it is gone, only
    ``ENGINE_ADDRESSES`` and ``IPV6`` count that as a change.
    """

    NETWORK_USE = auto()  # another host's networks with running containers, or its routes
    ROUTES = auto()  # another host's routes
    LEGACY_NAMES = auto()  # the result of ``legacy_networks``
    ENGINE_ADDRESSES = auto()  # another host's addresses on the networks of ``set_engine_networks``
    IPV6 = auto()  # the results of ``has_ipv6``


def uses_network(network: Network) -> Fact:
    """A container is on this isolated network."""
    return Fact(note_numbers.for_network(network.id, note_numbers.RUNNING), network.id)


def has_containers_on(network_id: str) -> Fact:
    """A container, running or not, is on this isolated network."""
    return Fact(note_numbers.for_network(network_id, note_numbers.WITH_CONTAINERS), network_id)


def has_shared_address(address: IPv4Interface) -> Fact:
    """A container has this address on the shared network."""
    return Fact(note_numbers.for_shared_address(address), int(address) % BLOCK_SIZE)


def has_isolated_address(network_id: str, address: IPv4Address) -> Fact:
    """A container has this address on an isolated network. Only addresses that tulle's IPAM does not keep
    unique are advertised: those that Docker or a user chose."""
    return Fact(note_numbers.for_isolated_address(network_id, address), int(address) % BLOCK_SIZE)


def has_ipv6_beside(address: IPv4Address) -> Fact:
    """The container with this address, on any network, also has the IPv6 address that follows from it."""
    return Fact(note_numbers.for_ipv6(address), int(address) % BLOCK_SIZE)


def has_route(subnet: IPv4Network) -> Fact:
    """The host has a route to this private subnet."""
    return Fact(note_numbers.ROUTES, str(subnet))


def has_legacy_names(network_id: str) -> Fact:
    """Docker containers on this isolated network have ``tulle0`` instead of ``eth0``."""
    return Fact(note_numbers.LEGACY_NAMES, network_id)


def project_has(project: str, entry: str) -> Fact:
    """For hosts with 0.16: a Compose project has a container here (``core.containers.project_notes``)."""
    return Fact(note_numbers.for_project(project), f"{project} {entry}")


class HostAdvertisements(NoteChannel):
    """Answers queries from the notes of all hosts, and tracks which results may have changed."""

    def __init__(self, me: PeerName) -> None:
        super().__init__(me)
        self.changes = dict.fromkeys(Topic, 0)
        """A counter for each topic, which increases whenever the topic may have changed. Each caller compares
        it with the last value that it saw.
        """
        self._engine_networks: frozenset[range] = frozenset()
        """For each network of ``set_engine_networks``: the numbers of the notes about its addresses."""

        # Indexes of ``_notes``, and what has changed in it.
        self._notes_of_block = defaultdict[int, set[AdvertisementKey]](set)
        """The notes about each block of the shared network, by its index: one per host and prefix length."""
        self._changed_blocks: set[int] = set()  # since the last ``changed_blocks``
        self._changed_needs: set[PeerName] = set()  # since the last ``changed_needs``
        self._with_ipv6 = defaultdict[int, set[PeerName]](set)
        """The hosts that have containers with IPv6 in a block, by its index, which is the note's number."""

    # -- changes of the notes

    @override
    def _on_stored(self, key: AdvertisementKey) -> None:
        if key.number in note_numbers.SHARED_ADDRESSES:
            self._notes_of_block[note_numbers.block_of(key.number)].add(key)
            self._changed_blocks.add(note_numbers.block_of(key.number))
        elif key.number in note_numbers.WITH_IPV6:
            self._with_ipv6[key.number].add(key.peer)
            self.changes[Topic.IPV6] += 1

    @override
    def _on_removed(self, key: AdvertisementKey) -> None:
        if key.number in note_numbers.SHARED_ADDRESSES:
            self._notes_of_block[note_numbers.block_of(key.number)].discard(key)
            self._changed_blocks.add(note_numbers.block_of(key.number))
        elif key.number in note_numbers.WITH_IPV6:
            self._with_ipv6[key.number].discard(key.peer)
            self.changes[Topic.IPV6] += 1
        elif key.peer != self._me and self._is_about_engine_network(key.number):
            self.changes[Topic.ENGINE_ADDRESSES] += 1

    @override
    def _on_received(self, note: Advertisement, old: Advertisement, is_new_host: bool) -> None:
        if is_new_host:
            self._changed_needs.add(note.key.peer)
        if note.number == note_numbers.ROUTES:
            self.changes[Topic.NETWORK_USE] += 1
            if note.entries != old.entries:
                self.changes[Topic.ROUTES] += 1
                self._changed_needs.add(note.key.peer)
        elif note.number in note_numbers.RUNNING:
            self.changes[Topic.NETWORK_USE] += 1
            self._changed_needs.add(note.key.peer)
        elif note.number in note_numbers.WITH_CONTAINERS:
            self._changed_needs.add(note.key.peer)
        elif note.number == note_numbers.LEGACY_NAMES:
            self.changes[Topic.LEGACY_NAMES] += 1
        elif self._is_about_engine_network(note.number):
            self.changes[Topic.ENGINE_ADDRESSES] += 1

    def _is_about_engine_network(self, number: int) -> bool:
        """Whether a note with this number has addresses of a network of ``set_engine_networks``."""
        return note_numbers.address_notes_containing(number) in self._engine_networks

    # -- results of all notes

    def users(self, network: Network) -> list[PeerName]:
        """The hosts with running containers on a network, except those without a daemon."""
        return self._hosts_listing(network.id, note_numbers.RUNNING)

    def with_containers(self, network: Network) -> list[PeerName]:
        """The hosts with running or stopped containers on a network (``has_containers_on``)."""
        return self._hosts_listing(network.id, note_numbers.WITH_CONTAINERS)

    def _hosts_listing(self, ident: str, kind: range) -> list[PeerName]:
        """The hosts that list a network in a note of this kind. Several networks can share one note."""
        number = note_numbers.for_network(ident, kind)
        return sorted(
            name for name, notes in self._notes.items() if number in notes and ident in notes[number].entries
        )

    def has_notes(self, peer: PeerName) -> bool:
        return peer in self._notes

    def networks_of(self, peer: PeerName) -> tuple[frozenset[str], frozenset[str]]:
        """The IDs of the networks on which a host has running containers, and of those on which it has
        containers in any state.
        """
        notes = self._notes.get(peer, {}).values()
        running, with_containers = (
            frozenset(entry for note in notes if note.number in kind for entry in note.entries)
            for kind in (note_numbers.RUNNING, note_numbers.WITH_CONTAINERS)
        )
        return running, with_containers

    def changed_needs(self) -> set[PeerName]:
        """The other hosts whose ``networks_of`` or ``routes_of`` may have changed since the last call.

        ``needs.NetworkNeeds`` stores these two results for each host.
        """
        changed, self._changed_needs = self._changed_needs, set()
        return changed

    def uses(self, ident: str) -> bool:
        """Whether this host has running containers on the network with this id."""
        note = self._notes.get(self._me, {}).get(note_numbers.for_network(ident, note_numbers.RUNNING))
        return note is not None and ident in note.entries

    def holder(self, network: Network, address: IPv4Address) -> PeerName | None:
        """Another host with a container that has this address on a network."""
        number = note_numbers.for_isolated_address(network.id, address)
        others = ((name, notes.get(number)) for name, notes in self._notes.items() if name != self._me)
        holders = (name for name, note in others if note and note.has_address(address))
        return next(holders, None)

    def shared_holder(self, address: IPv4Address) -> PeerName | None:
        """Another host with a container that has this address on the shared network."""
        block = int(address) // BLOCK_SIZE
        keys = sorted(key for key in self._notes_of_block.get(block, ()) if key.peer != self._me)
        holders = (key.peer for key in keys if self._latest(key).has_address(address))
        return next(holders, None)

    def held_elsewhere(self, network: Network) -> set[IPv4Address]:
        """The addresses that other hosts advertise with ``has_isolated_address``."""
        numbers = note_numbers.address_notes(network.id)
        held: set[IPv4Address] = set()
        for host in self._notes.keys() - {self._me}:
            for number, note in self._notes[host].items():
                if number in numbers:
                    held.update(note.addresses(note_numbers.first_address_of(number, network.range)))
        return {address for address in held if address in network.range}

    def set_engine_networks(self, idents: Iterable[str]) -> None:
        """Set the ids of the networks whose addresses an engine of this host allocates."""
        self._engine_networks = frozenset(map(note_numbers.address_notes, idents))

    def routes(self) -> set[IPv4Network]:
        """The private subnets to which any host has routes."""
        number = note_numbers.ROUTES
        route_notes = (notes[number] for notes in self._notes.values() if number in notes)
        return {IPv4Network(entry) for note in route_notes for entry in note.entries}

    def routes_of(self, peer: PeerName) -> set[IPv4Network]:
        return set(map(IPv4Network, self._latest(AdvertisementKey(peer, note_numbers.ROUTES)).entries))

    def routes_elsewhere(self) -> set[IPv4Network]:
        """The ``routes`` of the other hosts."""
        return set(map(IPv4Network, self._entries_of_others(note_numbers.ROUTES)))

    def legacy_networks(self) -> set[str]:
        """The ids of the networks with ``has_legacy_names`` on other hosts."""
        return self._entries_of_others(note_numbers.LEGACY_NAMES)

    def _entries_of_others(self, number: int) -> set[str]:
        others = (notes for name, notes in self._notes.items() if name != self._me and number in notes)
        return {entry for notes in others for entry in notes[number].entries}

    def has_ipv6(self, address: IPv4Address) -> bool:
        """Whether a container with this address also has the IPv6 address that follows from it."""
        number = note_numbers.for_ipv6(address)
        notes = (self._notes[name][number] for name in self._with_ipv6.get(number, ()))
        return any(note.has_address(address) for note in notes)

    def blocks(self) -> Mapping[int, AddressBlock]:
        """All blocks with addresses of containers on the shared network, by their first address."""
        blocks = {index * BLOCK_SIZE: self._block(index) for index in sorted(self._notes_of_block)}
        return {first: block for first, block in blocks.items() if any(block.bits)}

    def changed_blocks(self) -> Mapping[int, AddressBlock]:
        """The blocks that have changed since the last call, by their first address."""
        changed, self._changed_blocks = sorted(self._changed_blocks), set()
        return {index * BLOCK_SIZE: self._block(index) for index in changed}

    def _block(self, index: int) -> AddressBlock:
        """The union of all hosts' notes about a block of the shared network."""
        notes = [self._notes[key.peer][key.number] for key in self._notes_of_block[index]]
        taken = [note for note in notes if note.bits]
        if not taken:
            return AddressBlock(bytes(BLOCK_SIZE // 8), 0)
        together = reduce(or_, (int.from_bytes(note.bits, "little") for note in taken))
        return AddressBlock(
            together.to_bytes(BLOCK_SIZE // 8, "little"),
            max(note_numbers.prefixlen_of(note.number) for note in taken),
        )
