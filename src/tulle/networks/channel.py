"""The gossip channel that tells all hosts which isolated networks exist.

A network is immutable: its *body* is its encoded definition, and its id is a digest of the body. The channel
has an ``Entry`` for each id, which says whether the network exists or was removed (a tombstone).

Creating and removing a network increase the entry's version, and the higher version wins. At equal versions,
existence wins over removal. A new network begins above all versions that its host knows (a Lamport clock). So
it outranks an old tombstone with the same id, even if its host has joined later and lacks that tombstone. If
a host has running containers on a network that was removed, for example on the other side of a partition, it
creates the network again, so the containers stay connected.

Different networks can collide in three ways:

- The same name, after a change of the definition or a partition. The network with the highest
  ``Network.generation``, and then the lowest id, owns the name. Versions play no part in this.
- The same network number, which is derived from the id (``mac_address``). The network with the higher id gets
  another number. All hosts choose the same one, and it does not change afterwards (``Entry.renumbered``).
- Overlapping subnets. Such networks are *rivals*, and both continue to exist.

A *transient* network was created by an ephemeral host, and goes away with such hosts.

Another channel has the networks and addresses that each host uses (``host_advertisements``).
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from hashlib import blake2b
from ipaddress import IPv4Network
from typing import NamedTuple

import msgspec

from tulle.errors import BadMessage, UserError
from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Broadcast, Keys, Merged, Outgoing
from tulle.mesh.gossip.numbers import LAST_TIME, is_version, next_version
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.gossip.removed_records import RemovedRecords
from tulle.mesh.peername import PeerName, format_name
from tulle.networks.host_advertisements import Fact, HostAdvertisements, Topic
from tulle.networks.lifecycle import Removal
from tulle.networks.mac_address import SHARED as SHARED_NUMBER
from tulle.networks.mac_address import NetworkNumber
from tulle.networks.needs import HostNeeds, NetworkNeeds
from tulle.networks.network import MAX_BODY_SIZE, TRANSIENT, Network, check, id_of, number_of, parse_body
from tulle.networks.subnets import SubnetPool, choose_subnet, rivals

FORMAT = 1
MAX_NETWORKS = 4096
"""With this many networks, a host refuses to create another."""
MAX_RECEIVED = 65_536
"""Maximum number of networks accepted from gossip. After a partition, there may be over ``MAX_NETWORKS``."""
MAX_REMOVED = 8192
"""Maximum number of tombstones. If a host is disconnected during more removals than this, it may bring
removed networks back when it returns.
"""
MAX_CLOCK = 1 << 31
"""The Lamport clock ignores versions from here on, which no host reaches by counting. Otherwise one bogus
version would leave new networks no room for changes."""
MAX_NUMBERS = 1 << 16
"""Maximum number of attempts to find a free number for a network."""
PER_MESSAGE = 512
"""Maximum number of networks in one message."""

EXISTS, REMOVED = 0, LAST_TIME
"""The values of ``Entry.removed``. In records of tulle 0.5, that field has the Unix time of the removal."""


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """What is gossiped and stored about one network: its definition, and whether it exists."""

    body: bytes
    version: int
    removed: int = EXISTS  # or ``REMOVED``
    renumbered: int = 0
    """How many network numbers it has skipped, because other networks had them. A merge keeps the maximum."""
    pruned: bool = False
    """The network was removed as unused, not by name. A host that turns out to need it creates it again."""

    @property
    def order(self) -> tuple[int, bool, bool]:
        """The sort key among entries of one network: the greatest wins."""
        return self.version, not self.removed, self.pruned

    def merged(self, other: Entry) -> Entry:
        latest = max(self, other, key=lambda entry: entry.order)
        return msgspec.structs.replace(latest, renumbered=max(self.renumbered, other.renumbered))

    @property
    def sent(self) -> tuple[bytes | int, ...]:
        """The fields for messages, without defaults at the end."""
        known = self.body, self.version, self.removed
        if self.pruned:
            return *known, self.renumbered, self.pruned
        return (*known, self.renumbered) if self.renumbered else known


class Message(msgspec.Struct, frozen=True, array_like=True):
    networks: tuple[Entry, ...] = ()


class _Clock(NamedTuple):
    """The Lamport clock: the highest known version, and the network that has it."""

    version: int
    network_id: str


class NetworkChannel:
    """The gossip channel "tulle-networks".

    ``entries`` and ``needs`` are the records that were stored before a restart.

    ``shared_range`` is the address range of the shared network. Automatically chosen subnets avoid it,
    because inside it a single host might own all addresses of the new network.
    """

    name = "tulle-networks"

    def __init__(
        self,
        me: PeerName,
        entries: Iterable[Entry] = (),
        shared_range: IPv4Network | None = None,
        needs: Iterable[HostNeeds] = (),
    ) -> None:
        self.shared_range, self._own_name = shared_range, format_name(me)
        self.outbox: list[Outgoing] = []
        self._changes = 0  # for ``generation``
        self._entries: dict[str, Entry] = {}  # the networks that exist, by id
        self._removed = RemovedRecords[str, Entry](MAX_REMOVED)  # the tombstones
        self._numbers: dict[NetworkNumber, str] = {}  # the ids of the existing networks, by number
        self._unsaved: dict[str, Entry | None] = {}  # see ``collect``
        self._clock = _Clock(version=0, network_id="")
        self.hosts = HostAdvertisements(me)  # what each host uses now
        self.needs = NetworkNeeds(me, self.hosts, needs)
        """Which hosts have containers on each network, and so may prevent its removal. Unlike ``hosts``, this
        also remembers the hosts that are absent."""
        # Derived from ``_entries``. Reading ``live`` rebuilds it and the next four fields after a change.
        self._live: dict[str, Network] | None = None
        self._subnets: frozenset[IPv4Network] = frozenset()
        self._by_subnet: dict[IPv4Network, list[Network]] = {}
        self._by_name: dict[str, Network] = {}
        self._has_duplicate_names = False
        self._rivals: dict[str, list[Network]] | None = None  # the cache of ``_overlapping``
        for entry in sorted(entries, key=lambda entry: entry.version):  # the oldest tombstones first
            self._put(id_of(entry.body), _normalized(entry))
        # The entries are on disk already. Only the deletion of surplus tombstones is left to save.
        self._unsaved = {ident: None for ident, entry in self._unsaved.items() if entry is None}

    # -- changes by this host ------------------------------------------------------------------------------

    def create(self, wanted: Network, now: Instant) -> Network:
        """Create a network, and choose its subnet if it has none. Raises UserError."""
        existing = self.find(wanted.name)
        # A network that an engine has created exists in that engine already, so a duplicate name is accepted.
        # So is a changed definition, which has a higher generation and takes over the name.
        if existing is not None and not wanted.engine and wanted.generation <= existing.generation:
            raise UserError(f"there is a network {wanted.name} already ({existing.subnet})", 409)
        if len(self.live) >= MAX_NETWORKS:
            raise UserError(f"there are {MAX_NETWORKS} networks; remove one that is not needed", 409)
        if not wanted.subnet:
            wanted = msgspec.structs.replace(wanted, subnet=str(self.free_subnet(wanted)))
        check(wanted)
        has_random_id = TRANSIENT in wanted.labels
        # A random id has no old tombstone to outrank, and ``is_transient`` relies on the first version.
        self._publish(wanted.id, wanted.body, EXISTS, above=0 if has_random_id else self._clock.version)
        return wanted

    def remove(self, network: Network, now: Instant, pruned: bool = False) -> None:
        """Remove a network, as unused if ``pruned``. Raises UserError if a host needs it (``lifecycle``)."""
        users = self.needs.preventing(network, Removal.PRUNE if pruned else Removal.BY_NAME)
        if users:
            raise UserError(
                f"the network {network.name} is in use on {len(users)} host(s); stop its containers", 409
            )
        if self.owns_name(network):  # also remove its earlier definitions, or one would inherit the name
            for other in self.shadowed():
                if other.name == network.name and other.generation < network.generation:
                    self._publish(other.id, other.body, REMOVED)
        if network.id in self.live:
            self._publish(network.id, network.body, REMOVED, pruned)

    def restore(self, ident: str) -> None:
        """Create a network again that was removed as unused, unless a network has its name."""
        network = self.live_or_pruned(ident)
        if network is not None and self.find(network.name) is None:
            self._publish(ident, network.body, EXISTS)

    def make_permanent(self, network: Network) -> None:
        """Keep a transient network when its ephemeral hosts are gone."""
        if self.is_transient(network):
            self._publish(network.id, network.body, EXISTS)

    def advertise(self, source: str, used: Network | None, facts: Iterable[Fact]) -> bool:
        """Publish what a container or another source here uses: see ``HostAdvertisements.advertise``.

        ``used`` is the source's network. If another host has removed that network, it is created again.
        Returns whether anything has changed.
        """
        is_news = self.hosts.advertise(source, facts)
        if used is not None and used.isolated and used.id not in self.live:
            self._publish(used.id, used.body, EXISTS)
            return True
        return is_news

    @property
    def generation(self) -> tuple[int, ...]:
        """Change counters: the daemon compares them to notice anything that it must react to.

        They are unrelated to ``Network.generation``, and count the changes of:

        1. the networks,
        2. other hosts' routes,
        3. other hosts' addresses, on the networks where an engine of this host allocates,
        4. other hosts' interface names (``has_legacy_names``),
        5. which hosts use each network, but only while there are rivals or duplicate names.
        """
        changes, has_conflicts = self.hosts.changes, bool(self._overlapping) or self._has_duplicate_names
        users = (changes[Topic.NETWORK_USE] + self.needs.changes) if has_conflicts else 0
        addresses = changes[Topic.ENGINE_ADDRESSES]
        return self._changes, changes[Topic.ROUTES], addresses, changes[Topic.LEGACY_NAMES], users

    # -- all networks --------------------------------------------------------------------------------------

    @property
    def live(self) -> Mapping[str, Network]:
        """The networks that exist, by id."""
        if self._live is None:
            self._live = {ident: parse_body(self._entries[ident].body) for ident in sorted(self._entries)}
            self._by_subnet = {}
            best_first = sorted(self._live.values(), key=lambda network: -network.generation)
            # Equal generations stay ordered by id. In reverse order, the owner of a name is written last.
            self._by_name = {network.name: network for network in reversed(best_first)}
            for network in self._live.values():
                self._by_subnet.setdefault(network.range, []).append(network)
            self._subnets = frozenset(self._by_subnet)
            self._has_duplicate_names = len(self._by_name) < len(self._live)
            self.hosts.set_engine_networks(
                ident for ident, network in self._live.items() if network.engine == self._own_name
            )
        return self._live

    @property
    def subnets(self) -> frozenset[IPv4Network]:
        """The subnets of all networks; the same object until they change."""
        return self._subnets if self.live else frozenset()  # reading ``live`` updates ``_subnets``

    def with_subnet(self, subnet: IPv4Network) -> Sequence[Network]:
        return self._by_subnet.get(subnet, ()) if self.live else ()  # reading ``live`` updates ``_by_subnet``

    @property
    def known(self) -> int:
        """The number of stored networks, including removed networks, and of hosts' advertisements."""
        return len(self._entries) + len(self._removed) + self.hosts.count

    def versions(self) -> dict[str, int]:
        """The versions of the existing networks, by ID."""
        return {ident: entry.version for ident, entry in self._entries.items()}

    def version(self, ident: str) -> int:
        """The version of a network or its tombstone; 0 if it is unknown."""
        entry = self._latest(ident)
        return entry.version if entry is not None else 0

    def has_seen(self, versions: Mapping[str, int]) -> bool:
        """Whether these ``versions`` of another host, or later versions, have arrived here."""
        entries = ((self._latest(ident), version) for ident, version in versions.items())
        return all(entry is not None and entry.version >= version for entry, version in entries)

    def number(self, network: Network) -> NetworkNumber:
        if not network.isolated:
            return SHARED_NUMBER
        return number_of(network.id, self._renumbered(network))

    def numbers_until_now(self, network: Network) -> Set[NetworkNumber]:
        """The number of a network, and the numbers that it may have had before."""
        return {number_of(network.id, attempt) for attempt in range(1 + self._renumbered(network))}

    def _renumbered(self, network: Network) -> int:
        entry = self._latest(network.id)
        return entry.renumbered if entry is not None else 0

    def find(self, name: str) -> Network | None:
        """The network with this name or id. If several have the name, all hosts return the same network: the
        latest generation, with the lowest id."""
        return self.live.get(name) or self._by_name.get(name)  # reading ``live`` updates ``_by_name``

    def live_or_pruned(self, ident: str) -> Network | None:
        """The network with this id, if it exists or was removed only as unused."""
        entry = self._latest(ident)
        return parse_body(entry.body) if entry is not None and (entry.pruned or not entry.removed) else None

    def live_or_removed(self, ident: str) -> Network | None:
        """The network with this id, if it exists or still has a tombstone."""
        entry = self._latest(ident)
        return parse_body(entry.body) if entry is not None else None

    def owns_name(self, network: Network) -> bool:
        """Whether this network's name refers to it, and not to another network with the same name."""
        return self.find(network.name) == network

    def shadowed(self) -> list[Network]:
        """The networks whose name belongs to another network, and which no host needs any more."""
        same_named = (network for network in self.live.values() if self._by_name[network.name] is not network)
        return [network for network in same_named if not self.needs.preventing(network)]

    def is_superseded(self, network: Network) -> bool:
        """Whether a user has changed the definition of a network, so that a newer network has its name."""
        latest = self.find(network.name)
        return latest is not None and latest.generation > network.generation

    def is_transient(self, network: Network) -> bool:
        """Whether an ephemeral host's engine has created the network, and no host has made it permanent.

        A network is transient only while its entry has the first version. A permanent host raises the version
        when it uses the network (``make_permanent``), and so does any host that restores it. The version is
        the marker because hosts with tulle 0.9 would drop a new field.
        """
        entry = self._entries.get(network.id)
        return TRANSIENT in network.labels and entry is not None and entry.version == next_version(0)

    def foreign_hosts(self, network: Network) -> Set[PeerName]:
        """The hosts that run containers on a rival of this network, but none on this network.

        Docker engines choose subnets independently, so the subnets of two networks can overlap.
        """
        others = {
            peer for rival in self._overlapping.get(network.id, ()) for peer in self.needs.running(rival)
        }
        return others.difference(self.needs.running(network)) if others else others

    def overlaps(self) -> list[tuple[Network, Network]]:
        """Pairs of networks with overlapping subnets and different names, for example after a partition."""
        pairs = ((self.live[ident], other) for ident, others in self._overlapping.items() for other in others)
        return sorted((pair for pair in pairs if pair[0].name < pair[1].name), key=lambda pair: pair[0].name)

    def overlapping_networks(self) -> list[Network]:
        """The networks whose subnet overlaps another network's subnet, ordered by id."""
        return [self.live[ident] for ident in sorted(self._overlapping)]

    @property
    def _overlapping(self) -> Mapping[str, list[Network]]:
        """The rivals of each network that has any, by id."""
        if self._rivals is None:
            self._rivals = rivals(self.live.values())
        return self._rivals

    def taken(self) -> Set[IPv4Network]:
        """The subnets that a new network must not overlap: other networks' subnets, and the routes of all
        hosts."""
        return self.hosts.routes() | self.subnets

    def free_subnet(self, wanted: Network, pools: Sequence[SubnetPool] = ()) -> IPv4Network:
        """A subnet for a new network. Raises UserError if there is none."""
        shared = {self.shared_range} if self.shared_range is not None else set()
        avoided = self.taken() | self.needs.last_routes() | shared  # ``last_routes`` covers absent hosts
        return choose_subnet(wanted, avoided, pools)

    # -- calls of the node ---------------------------------------------------------------------------------

    def collect(self) -> dict[str, Entry | None]:
        """The changed entries since the last call, by id; None: deleted."""
        unsaved, self._unsaved = self._unsaved, {}
        return unsaved

    # -- the channel ---------------------------------------------------------------------------------------

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self.encode_some(dialect, self._announced(), now)

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        entries = (self._latest(key) for key in sorted(key for key in keys if isinstance(key, str)))
        networks = [entry for entry in entries if entry is not None]
        return [_encode(networks[at : at + PER_MESSAGE]) for at in range(0, len(networks), PER_MESSAGE)]

    def digest(self, fine: bool, now: Instant) -> bytes:
        """See ``mesh.channel.Comparable``. Removals are left out."""
        networks = [self._entries[ident] for ident in sorted(self._entries)]
        return blake2b(_encode(networks), digest_size=16).digest()

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        return NO_KEYS if theirs == self.digest(fine, now) else self._announced()

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge the networks of another host. Raises BadMessage."""
        received: set[str] = set()
        fresh: set[str] = set()  # news to this host
        outdated: set[str] = set()  # the sender has missed their removal
        for entry in _decode(payload):
            ident = id_of(entry.body)
            if self._store_received(ident, entry):
                fresh.add(ident)
            latest = self._latest(ident)
            if latest is not None:
                received.add(ident)
                if latest.removed and not entry.removed:
                    outdated.add(ident)
        return Merged(frozenset(received), frozenset(fresh), frozenset(outdated))

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Ignored: this channel has no messages to single peers."""

    # -- inside --------------------------------------------------------------------------------------------

    def _latest(self, ident: str) -> Entry | None:
        """What is known of a network, whether it exists or not."""
        return self._entries.get(ident) or self._removed.get(ident)

    def _announced(self) -> frozenset[str]:
        """The keys of the complete state: existing networks, the latest tombstones, and the entry with the
        highest version, which sets the receiver's clock."""
        ids = *self._entries, *self._removed.latest(), self._clock.network_id
        return frozenset(ids) - {""}  # the clock has the id "" until a network is known

    def _publish(self, ident: str, body: bytes, removed: int, pruned: bool = False, above: int = 0) -> None:
        """Store and broadcast the next version of a network; it is also higher than ``above``."""
        old = self._latest(ident) or Entry(body, 0)
        version = next_version(max(old.version, above))
        self._put(ident, Entry(body, version, removed=removed, renumbered=old.renumbered, pruned=pruned))
        self.outbox.append(Broadcast(frozenset((ident,))))

    def _put(self, ident: str, entry: Entry) -> None:
        """Store an entry or a tombstone, and update the clock, the numbers and the derived fields."""
        former = self._entries.pop(ident, None) or self._removed.drop(ident)
        self._unsaved[ident] = entry
        if entry.version < MAX_CLOCK:
            self._clock = max(self._clock, _Clock(entry.version, ident))
        if not entry.removed:
            self._entries[ident] = entry
        elif (oldest := self._removed.add(ident, entry)) is not None:
            self._unsaved[oldest] = None  # the tombstone that had to make room
        if former is not None:
            if bool(former.removed) == bool(entry.removed) and former.renumbered == entry.renumbered:
                return  # only the version differs
            number = number_of(ident, former.renumbered)
            if self._numbers.get(number) == ident:
                del self._numbers[number]
        self._live = self._rivals = None  # they are rebuilt on demand
        self._changes += 1
        if not entry.removed:
            self._take_number(ident)

    def _store_received(self, ident: str, entry: Entry) -> bool:
        """Merge a received entry, and return whether it was new. A removed network that is in use here is
        created again."""
        old = self._latest(ident)
        if not entry.removed and ident not in self._entries and len(self._entries) >= MAX_RECEIVED:
            return False
        new = entry if old is None else old.merged(entry)
        if new == old:
            return False
        self._put(ident, new)
        if new.removed and self.hosts.uses(ident):
            self._publish(ident, new.body, EXISTS)
        return True

    def _take_number(self, ident: str) -> None:
        """Register the number of a network. If another network has it, the lower id keeps it, and the higher
        id moves to its next free number, which ``_put`` registers in turn.
        """
        number = number_of(ident, self._entries[ident].renumbered)
        winner, loser = sorted([ident, self._numbers.get(number, ident)])
        self._numbers[number] = winner
        if loser == winner:  # no other network has the number
            return
        entry = self._entries[loser]
        for attempt in range(entry.renumbered + 1, MAX_NUMBERS):
            if number_of(loser, attempt) not in self._numbers:
                self._put(loser, msgspec.structs.replace(entry, renumbered=attempt))
                self.outbox.append(Broadcast(frozenset((loser,))))
                return


def _encode(networks: Iterable[Entry]) -> bytes:
    return pack(FORMAT, ([entry.sent for entry in networks],))


def _decode(payload: bytes) -> list[Entry]:
    """The valid networks in a message; none if it has a later format. Raises BadMessage."""
    message: Message = unpack(payload, FORMAT, Message, "networks") or Message()
    return [_normalized(entry) for entry in message.networks if _is_possible(entry)]


def _is_possible(entry: Entry) -> bool:
    if not (0 <= entry.renumbered < MAX_NUMBERS and len(entry.body) <= MAX_BODY_SIZE):
        return False
    try:
        parse_body(entry.body)
    except BadMessage:
        return False
    return True


def _normalized(entry: Entry) -> Entry:
    """The entry without the time of its removal, and with a version in the plausible range. Otherwise the
    network could never be removed."""
    version = entry.version if is_version(entry.version) else 1
    return msgspec.structs.replace(entry, version=version, removed=REMOVED if entry.removed else EXISTS)
