"""The gossip channel that replicates the advertisements of each host, as a CRDT.

Each host publishes many small advertisements, which the code calls *notes*. Each note has its own version, so
a new container changes only a few bytes. A note's number encodes its kind and subject (``note_numbers``),
such as the host's routes, or one block of 256 addresses with a bit for each. An empty note is a tombstone: it
removes an earlier note. Peers that do not know this channel forward it unread.

Callers do not write notes. Each source, such as a container, passes its ``Fact`` values to ``advertise``, and
a note is the union of all facts with its number. ``host_advertisements`` builds facts and interprets notes.
"""

from abc import abstractmethod
from collections import Counter, defaultdict
from collections.abc import Container, Iterable
from hashlib import blake2b
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

import msgspec

from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Broadcast, Keys, Merged, Outgoing
from tulle.mesh.gossip.early_records import EarlyRecords
from tulle.mesh.gossip.numbers import is_peer, is_version, next_version
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.gossip.removed_records import RemovedRecords
from tulle.mesh.peername import PeerName
from tulle.networks import note_numbers
from tulle.networks.note_numbers import BLOCK_SIZE

MAX_NOTES = 4096
"""Maximum number of notes of one host, without empty notes."""

MAX_EMPTY = 16_384
"""Maximum number of empty notes of all hosts. The oldest are forgotten."""

PER_MESSAGE = 512  # notes
FORMAT = 1


class Advertisement(msgspec.Struct, frozen=True, array_like=True):
    """One versioned note in which a host tells the others about some of its networks, routes or addresses.

    The note's ``number`` decides which field has its content. ``entries`` are network ids, routes, or names
    in Compose projects. ``bits`` is a bitmap of a block of 256 addresses, with 1 for an address in use.
    """

    peer: int
    number: int
    version: int
    entries: tuple[str, ...] = ()
    bits: bytes = b""

    @property
    def key(self) -> AdvertisementKey:
        return AdvertisementKey(PeerName(self.peer), self.number)

    @property
    def order(self) -> tuple[int, tuple[str, ...], bytes]:
        """The sort key among versions of one note: the greatest wins."""
        return self.version, self.entries, self.bits

    @property
    def is_empty(self) -> bool:
        """Whether it only removes an earlier note."""
        return not self.entries and not self.bits

    def has_address(self, address: IPv4Address) -> bool:
        """Whether an address of this note's block is in use."""
        return bool(int.from_bytes(self.bits, "little") & (1 << (int(address) % BLOCK_SIZE)))

    def addresses(self, first: IPv4Address) -> list[IPv4Address]:
        """The addresses in use, given the ``first`` address of this note's block."""
        in_use = int.from_bytes(self.bits, "little")
        return [first + position for position in range(in_use.bit_length()) if in_use & (1 << position)]

    @property
    def is_possible(self) -> bool:
        """Whether a received note is valid: a correct peer could have sent it."""
        if not is_peer(self.peer) or not is_version(self.version) or len(self.bits) > BLOCK_SIZE // 8:
            return False
        if self.number not in note_numbers.ALL:
            return False
        if self.number in note_numbers.SHARED_ADDRESSES:
            return note_numbers.prefixlen_of(self.number) <= 32
        return self.number != note_numbers.ROUTES or all(map(_is_network, self.entries))


class AdvertisementKey(NamedTuple):
    """Identifies a note: its host and number."""

    peer: PeerName
    number: int


class Fact(NamedTuple):
    """One entry of the note with this number: a text, or the position of an address in its block."""

    number: int
    content: str | int


class NoteChannel:
    """The gossip channel "tulle-host-notes". A subclass reads ``_notes``, and is told about their changes."""

    name = "tulle-host-notes"

    def __init__(self, me: PeerName) -> None:
        self.outbox: list[Outgoing] = []

        self._me = me
        self._notes: dict[PeerName, dict[int, Advertisement]] = {}  # the notes that are not empty
        self._empty = RemovedRecords[AdvertisementKey, Advertisement](MAX_EMPTY)
        self._version = 0
        """The highest version of a note of this host. All its notes share this counter, so a new note
        outranks an earlier empty note even after that was forgotten here."""
        self._facts_by_source: dict[str, frozenset[Fact]] = {}  # what each source here has advertised
        self._contents = defaultdict[int, Counter[str | int]](Counter)
        """For each of our notes, by its number: how many sources advertise each of its contents."""
        self._early = EarlyRecords()
        """The hosts whose notes arrived before the topology listed them. Their number is limited, and their
        notes are left out of the digest and the complete state. They are dropped if it never lists them."""
        self._is_fenced = False  # see ``set_fenced``

    @abstractmethod
    def _on_stored(self, key: AdvertisementKey) -> None:
        """A note of any host was added to ``_notes``, or replaced there."""

    @abstractmethod
    def _on_removed(self, key: AdvertisementKey) -> None:
        """A note of any host was removed from ``_notes``."""

    @abstractmethod
    def _on_received(self, note: Advertisement, old: Advertisement, is_new_host: bool) -> None:
        """Another host's note has replaced ``old``. Either may be empty."""

    # -- notes of this host

    def advertise(self, source: str, facts: Iterable[Fact]) -> bool:
        """Publish the facts of one source, for example a container, instead of its earlier facts.

        Only the notes that change are compared and sent, however many sources there are. Returns whether
        any has changed.
        """
        before, after = self._facts_by_source.pop(source, frozenset()), frozenset(facts)
        if after:
            self._facts_by_source[source] = after
        for fact in after - before:
            self._contents[fact.number][fact.content] += 1
        for fact in before - after:
            self._contents[fact.number][fact.content] -= 1
            if not self._contents[fact.number][fact.content]:
                del self._contents[fact.number][fact.content]
        numbers = sorted({fact.number for fact in before ^ after})
        changed = [number for number in numbers if self._publish(number)]
        for number in numbers:
            if not self._contents[number]:
                del self._contents[number]
        if changed:
            self.outbox.append(Broadcast(frozenset(AdvertisementKey(self._me, number) for number in changed)))
        return bool(changed)

    def set_fenced(self, is_fenced: bool) -> None:
        """Set whether this ephemeral host is fenced. If so, it sends its notes about addresses as empty.

        Its addresses may belong to other hosts' containers by now. The notes keep their content here, and are
        sent with it again when the host is no longer fenced.
        """
        if is_fenced == self._is_fenced:
            return
        self._is_fenced = is_fenced
        for note in list(self._notes.get(self._me, {}).values()):
            if note.number in note_numbers.ADDRESSES:
                self._renew(note)

    def _as_sent(self, note: Advertisement) -> Advertisement:
        """The note as other hosts get it; see ``set_fenced``."""
        is_withdrawn = self._is_fenced and note.peer == self._me and note.number in note_numbers.ADDRESSES
        return Advertisement(note.peer, note.number, note.version) if is_withdrawn else note

    def _renew(self, note: Advertisement) -> None:
        """Send a note of this host with a higher version."""
        self._version = next_version(self._version)
        self._put(msgspec.structs.replace(note, version=self._version))
        self.outbox.append(Broadcast(frozenset((note.key,))))

    def _publish(self, number: int) -> bool:
        """Build and store a note of this host from its facts. Returns whether it has changed.

        The caller broadcasts the changed notes.
        """
        content = self._contents[number]
        entries = tuple(sorted(text for text in content if isinstance(text, str)))
        in_use = sum(1 << bit for bit in content if isinstance(bit, int))
        bits = in_use.to_bytes(BLOCK_SIZE // 8, "little").rstrip(b"\0")
        previous = self._latest(AdvertisementKey(self._me, number))
        if (previous.entries, previous.bits) == (entries, bits):
            return False
        self._version = next_version(self._version)
        self._put(Advertisement(int(self._me), number, self._version, entries, bits))
        return True

    def _correct_own(self, received: Advertisement) -> None:
        """Handle a received note of this host itself, which may be from before a restart.

        If it would outrank our current note and has other content, send ours again with a higher version.
        """
        own = self._as_sent(self._latest(received.key))
        self._version = max(self._version, received.version)
        if received.version < own.version or received == own:
            return
        if (received.entries, received.bits) != (own.entries, own.bits):
            self._renew(self._latest(received.key))
        elif not own.is_empty:
            self._put(received)  # the same content: take its version, so that the digests agree

    # -- notes of other hosts

    def _store_received(self, note: Advertisement, now: Instant) -> bool:
        """Store a received note. Returns whether it was new."""
        name = PeerName(note.peer)
        is_new_host = name not in self._notes
        if is_new_host and not self._early.admit(name, now):  # too many hosts outside of the topology
            return False
        notes, old = self._notes.setdefault(name, {}), self._latest(note.key)
        if note.order <= old.order:
            return False
        adds_note = not note.is_empty and note.number not in notes
        if adds_note and len(notes) >= MAX_NOTES:
            return False
        self._put(note)
        self._on_received(note, old, is_new_host)
        return True

    def _latest(self, key: AdvertisementKey) -> Advertisement:
        """The latest version of a note; an empty note with version -1 if it is unknown."""
        known = self._notes.get(key.peer, {}).get(key.number) or self._empty.get(key)
        return known or Advertisement(int(key.peer), key.number, version=-1)

    def _put(self, note: Advertisement) -> None:
        """Store a note of any host in either ``_notes`` or ``_empty``, and tell the subclass."""
        key, notes = note.key, self._notes.setdefault(PeerName(note.peer), {})
        if note.is_empty:
            self._empty.add(key, note)
            if notes.pop(note.number, None) is not None:
                self._on_removed(key)
            return
        self._empty.drop(key)
        notes[note.number] = note
        self._on_stored(key)

    def _drop(self, name: PeerName) -> None:
        for number in self._notes.pop(name, {}):
            self._on_removed(AdvertisementKey(name, number))
        for key in [key for key in self._empty if key.peer == name]:
            self._empty.drop(key)

    # -- the channel

    @property
    def count(self) -> int:
        """The number of notes of all hosts, including empty notes."""
        return sum(map(len, self._notes.values())) + len(self._empty)

    @property
    def own_count(self) -> int:
        return len(self._notes.get(self._me, ()))

    def __contains__(self, key: AdvertisementKey) -> bool:
        return self._latest(key).version >= 0

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self.encode_some(dialect, self._all_keys(), now)

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        known = sorted(key for key in keys if isinstance(key, AdvertisementKey) and key in self)
        notes = [self._as_sent(self._latest(key)) for key in known]
        return [pack(FORMAT, notes[at : at + PER_MESSAGE]) for at in range(0, len(notes), PER_MESSAGE)]

    def digest(self, fine: bool, now: Instant) -> bytes:
        """See ``mesh.channel.Comparable``. Empty notes are left out, and there is no ``fine`` form."""
        names = sorted(name for name in self._notes if name not in self._early)
        notes = [self._notes[name][number] for name in names for number in sorted(self._notes[name])]
        if self._is_fenced:
            notes = [note for note in notes if not self._as_sent(note).is_empty]
        return blake2b(pack(FORMAT, notes), digest_size=16).digest()

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        """The keys to send to a neighbour with this digest: none if it equals ours, otherwise all."""
        return NO_KEYS if theirs == self.digest(fine, now) else self._all_keys()

    def _all_keys(self) -> frozenset[AdvertisementKey]:
        """The keys of the complete state. Of the empty notes, it has only the most recent."""
        existing = (AdvertisementKey(name, number) for name, notes in self._notes.items() for number in notes)
        return frozenset(key for key in (*existing, *self._empty.latest()) if key.peer not in self._early)

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge notes that another host has sent. Raises BadMessage."""
        notes = _decode(payload)
        fresh: set[AdvertisementKey] = set()
        for note in notes:
            if note.key.peer != self._me and self._store_received(note, now):
                fresh.add(note.key)
        for note in notes:
            if note.key.peer == self._me:
                self._correct_own(note)
        # The sender does not know that these notes are removed. It gets their empty notes in reply.
        outdated = (note.key for note in notes if not note.is_empty and self._empty.get(note.key) is not None)
        return Merged(
            received=frozenset(note.key for note in notes if note.key in self),  # only those stored here
            fresh=frozenset(fresh),
            outdated=frozenset(outdated),
        )

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Ignored: this channel has no messages to single peers."""

    # -- calls of the node

    def known_peers(self, names: Container[PeerName]) -> None:
        """Set the collection of all peers in the topology, which is updated in place."""
        self._early.known = names

    def peers_gone(self, names: Iterable[PeerName]) -> None:
        """Remove the notes of these hosts."""
        for name in names:
            if name != self._me:
                self._early.drop(name)
                self._drop(name)

    def tick(self, now: Instant) -> None:
        """Remove the notes of hosts that did not appear in the topology in time."""
        self.peers_gone(self._early.overdue(now))

    def next_deadline(self) -> float:
        return self._early.next_deadline()


def _decode(payload: bytes) -> list[Advertisement]:
    """The valid notes in a message; none if it has a later format. Raises BadMessage."""
    notes: list[Advertisement] = unpack(payload, FORMAT, list[Advertisement], "hosts") or []
    return [note for note in notes if note.is_possible]


def _is_network(text: str) -> bool:
    try:
        IPv4Network(text)
    except ValueError:
        return False
    return True
