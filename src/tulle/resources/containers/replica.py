"""Gossips and stores the container records and claims of all hosts, as bytes. ``channel`` decodes them.

Each host writes one map of versioned entries (``host_entries``). A removal leaves a tombstone, an entry with
an empty body. To get rid of tombstones, the host raises its map's *floor*, a version that is sent only with
the complete map. A receiver then deletes each entry up to that version that the complete map lacks. For
example, floor 7 with only ``a`` deletes a ``b`` of version 5, but not a ``c`` of version 8.

A message is a byte for its format, and a MessagePack array of ``[peer ID, floor, {key: [version, body]}]``.
The floor is nil unless the message has the host's complete map. The keys that this channel gives to the mesh
have two forms: ``(peer ID, key)`` stands for a single entry, and a peer ID for a host's complete map.

When a host has left the cluster, any other host may *erase* it, by raising the floor of its map above all
entries. The floor of an erased host is left out of ``encode_all`` and the digests. It is sent again only to a
host that turns out to still have the erased entries.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Annotated, NamedTuple

import msgspec

from tulle.errors import BadMessage
from tulle.events import Save
from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Broadcast, Keys, Merged, Outgoing
from tulle.mesh.gossip.numbers import MAX_VERSION, is_peer, is_version
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.gossip.removed_records import RemovedRecords
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName, name_bytes
from tulle.resources.containers.host_entries import HASH_SIZE, Entry, HostEntries, Update

FORMAT = 1
KIND = "container-record"
"""The kind of the stored records: an entry under "PEER KEY", and a host's floor under "PEER"."""
MAX_HOST_BYTES = 2 << 20
"""The limit for what a host writes: several thousand containers. Another host's copy of the map may be twice
as large, because that host may have missed removals."""
MAX_BYTES = 128 << 20
"""The limit for the size of all maps together."""
MAX_HOSTS = 8192
"""The limit for the number of maps. Any member can invent peer IDs, so the map of a peer ID outside the
topology may grow only while less than half of this limit and of ``MAX_BYTES`` is used."""
MAX_KEY_LENGTH = 1024
SAVE_DELAY = 5.0
"""Seconds for which changes gather before they are stored, so that no container's start waits for them."""
_MESSAGE_BYTES = 256 << 10
"""Once a message has reached this size, the entries of further hosts go into the next message."""
_ERASED_AHEAD = 1 << 16
"""An erasure raises the floor this far above the host's last version. So it also covers what the host writes
before it learns of its removal. Otherwise the host's claims could come back with their old generation, which
ranks them. A host that returns after its removal must claim with generation 0."""
_FINGERPRINT_SIZE = HASH_SIZE + 6  # with the peer ID


class _Part(NamedTuple):
    """One host's entries in a message."""

    host: PeerName
    floor: int | None  # None if the part has single entries, not the host's complete map
    entries: dict[Annotated[str, msgspec.Meta(min_length=1, max_length=MAX_KEY_LENGTH)], Entry]

    @property
    def is_plausible(self) -> bool:
        versions = (entry.version for entry in self.entries.values())
        return is_peer(self.host) and all(map(is_version, (self.floor or 0, *versions)))


def restore(key: str, value: bytes) -> tuple[PeerName, str, Entry]:
    """Decode a stored record into its host, key and entry. Raises ValueError.

    A host's floor is returned as the version of an entry with the key "".
    """
    host, _, entry_key = key.partition(" ")
    entry = msgspec.msgpack.decode(value, type=Entry)
    if not is_peer(int(host)) or not is_version(entry.version):
        raise ValueError("the peer ID or the version is out of range")
    return PeerName(int(host)), entry_key, entry


class ReplicatedMaps(ABC):
    """This host's copy of all maps. ``ContainersChannel`` extends it to write and decode the entries."""

    def __init__(self, me: PeerName) -> None:
        self.outbox: list[Outgoing] = []
        self.generation = 0
        """Increases with every change."""
        self._me = me
        self._hosts: dict[PeerName, HostEntries] = {}  # only the hosts with entries
        self._erased = RemovedRecords[PeerName, int](MAX_HOSTS)  # the floor of each host without entries
        self._topology: Mapping[PeerName, PeerSummary] = {}
        self._size = 0  # the bytes of all entries
        self._fingerprints: dict[PeerName, bytes] = {}
        self._digest = b""  # empty after a change
        self._unsaved: dict[str, Entry | None] = {}  # by the key of the stored record; None: delete it
        self._save_at = math.inf

    @abstractmethod
    def _entry_changed(self, host: PeerName, key: str, old_body: bytes, body: bytes) -> None:
        """An entry has changed. A body is empty if the entry did not exist, or was removed."""

    @abstractmethod
    def _correct(self, theirs: Update) -> None:
        """Called if another host's copy of this host's own entries is newer. ``theirs`` is the difference."""

    # -- calls of the node -----------------------------------------------------------------------------------

    def known_peers(self, peers: Mapping[PeerName, PeerSummary]) -> None:
        """Set the peers of the topology, as a view that stays current."""
        self._topology = peers

    def erase(self, host: PeerName) -> None:
        """Remove the entries of a host that has left the cluster, on all hosts."""
        if host != self._me and (known := self._hosts.get(host)) is not None:
            floor = min(known.last_version + _ERASED_AHEAD, MAX_VERSION)
            self._apply(host, Update(floor, dict.fromkeys(known.entries)))  # None deletes an entry
            self.outbox.append(Broadcast(frozenset((host,))))

    def save_now(self) -> None:
        """Let the next ``collect`` return all changes."""
        self._save_at = -math.inf

    def collect(self, now: Instant) -> list[Save]:
        """The records to store now. An entry that is None gives a ``Save`` that deletes its record."""
        self._save_at = min(self._save_at, now.mono + SAVE_DELAY) if self._unsaved else math.inf
        if now.mono < self._save_at:
            return []
        unsaved, self._unsaved, self._save_at = self._unsaved, {}, math.inf
        return [Save(KIND, key, entry and msgspec.msgpack.encode(entry)) for key, entry in unsaved.items()]

    def next_deadline(self) -> float:
        return self._save_at

    # -- the channel -----------------------------------------------------------------------------------------

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self.encode_some(dialect, frozenset(self._hosts), now)

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        parts: dict[PeerName, _Part] = {}
        for key in keys:
            if isinstance(key, int):  # a host's complete map
                known = self._entries_of(host := PeerName(key))
                if known.last_version:
                    parts[host] = _Part(host, known.floor, dict(sorted(known.entries.items())))
        # Single entries, unless their host's complete map is sent anyway.
        for host, name in sorted(key for key in keys if isinstance(key, tuple) and key[0] not in parts):
            if (entry := self._entries_of(host).entries.get(name)) is not None:
                parts.setdefault(host, _Part(host, None, {})).entries[name] = entry
        messages: list[list[_Part]] = []
        size = _MESSAGE_BYTES  # as if a message were full, so that the first part begins one
        for host in sorted(parts):
            if size >= _MESSAGE_BYTES:
                messages.append([])
                size = 0
            messages[-1].append(parts[host])
            size += sum(len(name) + len(entry.body) for name, entry in parts[host].entries.items())
        return [pack(FORMAT, message) for message in messages]

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge a neighbour's message. Raises BadMessage.

        Returns three sets of keys: those ``received``, the ``fresh`` keys that have changed our copy, and the
        ``outdated`` hosts, whose floor the mesh sends back to the neighbour.
        """
        parts: list[_Part] = unpack(payload, FORMAT, list[_Part], "containers") or []
        received, fresh, outdated = set[object](), set[object](), set[object]()
        for host, floor, entries in (part for part in parts if part.is_plausible):
            known = self._entries_of(host)
            update = known.news(entries, floor)  # what they change in our copy; None: nothing
            received |= {host} if floor is not None else {(host, key) for key in entries}
            if update is None:
                if entries and not known.entries:  # the sender still has the entries of an erased host
                    outdated.add(host)
            elif host == self._me:
                self._correct(update)
            elif self._has_room(host, known, update):
                # Single entries cannot express a higher floor or a deleted entry.
                needs_whole_map = update.floor > known.floor or None in update.entries.values()
                fresh |= {host} if needs_whole_map else {(host, key) for key in update.entries}
                self._apply(host, update)
        return Merged(frozenset(received), frozenset(fresh), frozenset(outdated))

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:  # noqa: B027
        """Ignored: this channel sends nothing to single peers."""

    def fingerprints(self) -> Mapping[PeerName, bytes]:
        """For each host, a hash of its entries and its peer ID."""
        return self._fingerprints

    def digest(self, fine: bool, now: Instant) -> bytes:
        """All ``fingerprints`` if ``fine``, or else their hash."""
        if fine:
            return b"".join(sorted(self._fingerprints.values()))
        self._digest = self._digest or blake2b(self.digest(True, now), digest_size=HASH_SIZE).digest()
        return self._digest

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        """The hosts whose maps the sender of the digest ``theirs`` may need. Raises BadMessage.

        None asks for the sender's ``fine`` digest, because the hashes differ.
        """
        if not fine:
            return NO_KEYS if theirs == self.digest(False, now) else None
        if len(theirs) % _FINGERPRINT_SIZE:
            raise BadMessage("a digest of the containers is cut off")
        received = {theirs[at : at + _FINGERPRINT_SIZE] for at in range(0, len(theirs), _FINGERPRINT_SIZE)}
        listed = (PeerName(int.from_bytes(fingerprint[HASH_SIZE:])) for fingerprint in received)
        erased = (host for host in listed if self._erased.get(host) is not None)  # the sender still has them
        differing = (host for host, ours in self._fingerprints.items() if ours not in received)
        return frozenset((*erased, *differing))

    # -- inside ----------------------------------------------------------------------------------------------

    def _restore(self, stored: Iterable[tuple[str, str, bytes]]) -> None:
        by_host: dict[PeerName, dict[str, Entry]] = {}
        for host, key, entry in (restore(key, value) for kind, key, value in stored if kind == KIND):
            by_host.setdefault(host, {})[key] = entry
        for host, entries in by_host.items():
            floor = entries.pop("", Entry(0, b"")).version
            self._apply(host, Update(floor, entries))
        self._unsaved.clear()

    def _entries_of(self, host: PeerName) -> HostEntries:
        """A host's map. For a host without entries, this is a temporary empty map with its last floor."""
        if (known := self._hosts.get(host)) is None:
            known = HostEntries()
            known.floor = known.last_version = self._erased.get(host) or 0
        return known

    def _has_room(self, host: PeerName, known: HostEntries, update: Update) -> bool:
        """Whether an update stays within the limits. An update that does not add bytes always does."""
        growth = known.growth(update)
        divisor = 1 if host in self._topology else 2  # see ``MAX_HOSTS``
        return growth <= 0 or (
            known.size + growth <= 2 * MAX_HOST_BYTES
            and self._size + growth <= MAX_BYTES // divisor
            and (host in self._hosts or len(self._hosts) < MAX_HOSTS // divisor)
        )

    def _apply(self, host: PeerName, update: Update) -> None:
        """Change a host's map, queue its records for the disk, and call ``_entry_changed`` for each entry."""
        known = self._entries_of(host)
        if update.floor != known.floor:
            self._unsaved[str(host)] = Entry(update.floor, b"")
        self._size += known.growth(update)
        old_bodies = {key: known.entries[key].body for key in update.entries if key in known.entries}
        known.apply(update)
        if known.entries:
            self._erased.drop(host)
            self._hosts[host], self._fingerprints[host] = known, known.fingerprint() + name_bytes(host)
        else:
            self._hosts.pop(host, None)
            self._fingerprints.pop(host, None)
            evicted_host = self._erased.add(host, known.floor)  # the oldest, if ``_erased`` was full
            if evicted_host is not None:
                self._unsaved[str(evicted_host)] = None  # deletes its stored floor
        for key, entry in update.entries.items():
            self._unsaved[f"{host} {key}"] = entry
            self._entry_changed(host, key, old_bodies.get(key, b""), entry.body if entry is not None else b"")
        self._digest = b""
        self.generation += 1
