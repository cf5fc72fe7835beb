"""The underlay addresses of all hosts, from which the connector chooses what to dial.

An entry survives outages and restarts, until its host is removed.

An address is only a hint. Two sites may use the same private subnet, and an address may pass to another
machine, so the handshake decides who is there.

Each entry keeps its addresses by source:

- ``announced``: the host lists the address as its own.
- ``dialled``: another host has connected to it there.
- ``guessed``: its connections came from this IP address. The port is a guess.

Two further sources are this host's own experience, and are kept beside the entries: ``last_links`` and
``direct_paths``. An ``Address`` is a pair of IP address and port.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice

from msgspec.structs import replace

from tulle.mesh.config import MeshConfig
from tulle.mesh.mesh_events import Address, AddressBookChanged, HostAddresses, KnownPeersChanged
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS, Topology

MAX_PER_SOURCE = 4
"""Addresses of one host from each source. This limits the dials that a member can cause."""
SAVE_SECONDS = 2.0
"""Changes within this time are saved together."""

_UNKNOWN = HostAddresses()


class AddressBook:
    """The addresses of each host, and how they were learned. Call ``follow_topology`` after changes."""

    def __init__(self, config: MeshConfig, topology: Topology) -> None:
        self._me, self._port = config.name, config.port
        self._topology = topology
        self.entries = dict.fromkeys(config.known_peers, _UNKNOWN) | dict(config.address_book)
        """By host. This host has an entry too, which determines its site."""
        self.last_links = dict(config.known_peers)
        """The address of each link that a restarted daemon must restore. Stored as the "known peers"."""
        self.direct_paths: dict[PeerName, Address] = {}
        """The address of each host that a direct path currently reaches at one of the host's own addresses,
        and not through its NAT router. These are not stored on disk."""
        self._transient: dict[PeerName, int] = {}
        """The hosts whose entries are not stored on disk, and are deleted when the host leaves the topology:
        removed hosts, and hosts whose description has not arrived. The value is the host's UID. If the
        topology shows another UID, the host has restarted or described itself, and its entry becomes
        permanent."""
        self._saved_links, self._saved_entries = config.known_peers, config.address_book
        """What was last stored on disk."""
        self._is_unsaved = False
        """There are changes, for which ``follow_topology`` schedules a save."""
        self._save_at = math.inf
        """When ``collect`` saves. Infinite if no save is scheduled; minus infinity means immediately."""

    # -- sources -----------------------------------------------------------------------------------------

    def note_link(self, peer: PeerName, remote: Address, outbound: bool) -> None:
        """Record the address of a new link, so that a restarted daemon can restore it.

        An inbound link does not show the peer's mesh port. So its last known port is kept if the IP address
        is the same, and otherwise our own port is assumed.
        """
        known = self.last_links.get(peer)
        if outbound:
            self.last_links[peer] = remote
        elif known is None or known[0] != remote[0]:
            self.last_links[peer] = remote[0], self._port
        self.entries.setdefault(peer, _UNKNOWN)
        self._transient.pop(peer, None)  # a link makes the entry permanent
        self._is_unsaved = True

    def retire_link(self, peer: PeerName) -> None:
        """A restarted daemon need not restore the link to this peer."""
        if peer in self.last_links:
            del self.last_links[peer]
            self._is_unsaved = True

    def note_reported(self, peer: PeerName, dialled: Sequence[Address], guessed: Sequence[Address]) -> None:
        """Add the addresses of the links that other hosts have to this peer.

        Earlier addresses stay: in an outage all links close, but the host must still be found afterwards.
        """
        entry = self.entries.get(peer, _UNKNOWN)
        self._put(
            peer,
            replace(entry, dialled=_merged(dialled, entry.dialled), guessed=_merged(guessed, entry.guessed)),
        )

    def note_announced(self, peer: PeerName, announcement: HostAddresses) -> bool:
        """The peer has announced its own addresses and its subnet. Returns whether it withdrew any.

        An IP address that it no longer announces is also deleted from ``dialled`` and ``guessed``.
        """
        entry = self.entries.get(peer, _UNKNOWN)
        if (entry.announced, entry.subnet) == (announcement.announced, announcement.subnet):
            return False
        withdrawn = {ip for ip, _ in entry.announced} - {ip for ip, _ in announcement.announced}
        dialled = tuple(address for address in entry.dialled if address[0] not in withdrawn)
        guessed = tuple(address for address in entry.guessed if address[0] not in withdrawn)
        self._put(peer, replace(announcement, dialled=dialled, guessed=guessed))
        return bool(withdrawn)

    def remove(self, peer: PeerName) -> None:
        """Forget this peer, so that it is not searched for, and save that immediately.

        While the topology still lists the peer, its entry stays in memory as a transient one.
        """
        if peer == self._me or peer not in self.entries:
            return
        self.last_links.pop(peer, None)
        if (description := self._topology.peers.get(peer)) is not None:
            self._transient[peer] = description.uid
        else:
            del self.entries[peer]
        self._save_at = -math.inf

    def follow_topology(self, now: float) -> None:
        """Clean up after changes of the topology, and schedule the next save.

        A transient entry is dropped if its host has left the topology, and becomes permanent if the host has
        a new UID. Above ``MAX_PEERS`` entries, hosts outside the topology are dropped, beginning with the
        hosts that are not in ``last_links``.
        """
        present = self._topology.peers
        for peer, uid in list(self._transient.items()):
            if peer not in present:
                del self._transient[peer]
                self.remove(peer)
            elif present[peer].uid != uid:
                del self._transient[peer]
                self._is_unsaved = True
        if (excess := len(self.entries) - MAX_PEERS) > 0:
            lost = [peer for peer in self.entries if peer not in present]
            lost.sort(key=lambda peer: peer in self.last_links)
            for peer in lost[:excess]:
                self.remove(peer)
        if self._is_unsaved:
            self._save_at = min(self._save_at, now + SAVE_SECONDS)

    def _put(self, peer: PeerName, entry: HostAddresses) -> None:
        """Set the entry of a host in the topology; other hosts are ignored.

        A first entry is transient if the host is a *placeholder*: others list it, but its description has not
        arrived.
        """
        description = self._topology.peers.get(peer)
        if description is None or entry == self.entries.get(peer, _UNKNOWN):
            return
        if peer not in self.entries and peer in self._topology.placeholders:
            self._transient[peer] = description.uid
        self.entries[peer] = entry
        self._is_unsaved = True

    # -- lookups -----------------------------------------------------------------------------------------

    def hosts(self) -> set[PeerName]:
        """The other hosts."""
        return {*self.entries, *self.direct_paths} - {self._me}

    def searchable_hosts(self) -> set[PeerName]:
        """The other hosts, except the transient ones, which are not dialled when they are lost."""
        return self.hosts() - self._transient.keys()

    def address_of(self, peer: PeerName) -> Address | None:
        """The address at which this peer was last seen.

        Addresses that it has only announced are ignored, because they may work only inside its site.
        """
        entry = self.entries.get(peer, _UNKNOWN) if peer != self._me else _UNKNOWN
        return self.last_links.get(peer) or next(chain(entry.dialled, entry.guessed), None)

    def announced(self, peer: PeerName) -> tuple[Address, ...]:
        return self.entries.get(peer, _UNKNOWN).announced

    def addresses(self, peer: PeerName) -> Iterator[Address]:
        return chain.from_iterable(self._by_source(peer))

    def ips(self) -> frozenset[str]:
        return frozenset(ip for peer in self.hosts() for ip, _ in self.addresses(peer))

    def hosts_at(self, addresses: Collection[Address]) -> list[PeerName]:
        """The hosts that a user means by these addresses, for example in ``host forget``.

        Several hosts may have or have had the same address. Hosts that were last seen there take precedence.
        Among these, a host that is gone from the topology takes precedence over a host that has replaced it.
        """
        hosts = [peer for peer in self.hosts() if any(at in addresses for at in self.addresses(peer))]
        hosts = [peer for peer in hosts if self.address_of(peer) in addresses] or hosts
        return [peer for peer in hosts if peer not in self._topology.peers] or hosts

    def owners(self, peers: Iterable[PeerName]) -> dict[Address, PeerName]:
        """Map each address of these peers to its peer. If several have an address, the best source
        decides."""
        ranked = sorted(
            (rank, peer, address)
            for peer in peers
            for rank, addresses in enumerate(self._by_source(peer))
            for address in addresses
        )
        owners: dict[Address, PeerName] = {}
        for _, peer, address in ranked:
            owners.setdefault(address, peer)
        return owners

    def _by_source(self, peer: PeerName) -> tuple[tuple[Address, ...], ...]:
        """A peer's addresses, grouped by source, the most reliable source first.

        The last two sources may give the address of a NAT router, which several hosts share.
        """
        entry = self.entries.get(peer, _UNKNOWN)
        return (
            _if_known(self.direct_paths.get(peer)),
            entry.dialled,
            entry.announced,
            _if_known(self.last_links.get(peer)),
            entry.guessed,
        )

    # -- storage -----------------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        return self._save_at

    def collect(self, now: float) -> list[KnownPeersChanged | AddressBookChanged]:
        """The events that store the changes on disk, if the save is due."""
        if now < self._save_at:
            return []
        self._save_at, self._is_unsaved = math.inf, False
        events: list[KnownPeersChanged | AddressBookChanged] = []
        if self.last_links != self._saved_links:
            self._saved_links = dict(self.last_links)
            events.append(KnownPeersChanged(dict(self.last_links)))
        durable = {peer: entry for peer, entry in self.entries.items() if peer not in self._transient}
        if durable.keys() == {self._me}:
            durable = {}  # a host without a cluster stores nothing
        if durable != self._saved_entries:
            self._saved_entries = durable
            events.append(AddressBookChanged(durable))
        return events


def _if_known(address: Address | None) -> tuple[Address, ...]:
    return () if address is None else (address,)


def _merged(current: Sequence[Address], earlier: tuple[Address, ...]) -> tuple[Address, ...]:
    """The current addresses, then the earlier ones, up to the limit.

    If only their order would change, the result is ``earlier``, which saves a write to disk.
    """
    if set(current) == set(earlier[: len(current)]):
        return earlier
    return tuple(islice(dict.fromkeys((*current, *earlier)), MAX_PER_SOURCE))
