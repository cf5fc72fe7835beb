"""The gossip channel "tulle-containers": the records and claims of all hosts, as typed values.

It has the last known state of unreachable hosts too; ``node.hosts`` tells whether a host is reachable.

The base class ``ReplicatedMaps`` gossips and stores a map of entries for each host. This module encodes and
decodes the entries' bodies. The first letter of a key gives the type of the body: a ``HostRecord``, a
``ContainerRecord`` or a ``Claim``. A body that this version cannot read is stored and passed on, but not
returned. ``host_entries`` explains the versions, the tombstones, and the *floor* that replaces old
tombstones.

In an ``Update``, an entry with an empty body is a tombstone, whereas None deletes the key without one. A
``Broadcast`` has the key ``(host, key)`` for one entry, or ``host`` for all of that host's entries.

A ``Claim`` states that something belongs to a Compose project on one host, such as data or a port. Its
``generation`` is its rank among rival claims, whereas the channel's ``generation`` only counts changes.
"""

from collections.abc import Callable, Iterable, Set
from contextlib import suppress

import msgspec
from msgspec import structs

from tulle.errors import UserError
from tulle.mesh.channel import Broadcast
from tulle.mesh.gossip.numbers import is_version, next_version
from tulle.mesh.peername import UNKNOWN_PEER, PeerName
from tulle.resources.containers.departures import after_departure
from tulle.resources.containers.endpoint_index import EndpointIndex
from tulle.resources.containers.host_entries import Entry, Update, size_of
from tulle.resources.containers.port_owners import PortOwners
from tulle.resources.containers.record import Claim, ClaimKind, ContainerRecord, HostRecord, State
from tulle.resources.containers.replica import MAX_HOST_BYTES, MAX_KEY_LENGTH, ReplicatedMaps

_HOST, _CONTAINER, _CLAIM = "h", "c", "o"  # the first letters of the keys
MIN_TOMBSTONES = 64
"""A host raises its floor when its tombstones outnumber both this value and its live entries."""
_LOCAL_KINDS = ClaimKind.OUTDATED, ClaimKind.LOST, ClaimKind.ENDED
"""The kinds of its own claims that an ephemeral host still applies. Other hosts ignore all its claims."""


class ContainersChannel(ReplicatedMaps):
    """``own`` describes this host. ``stored`` are the stored records; other modules' records are ignored."""

    name = "tulle-containers"

    def __init__(self, own: HostRecord, stored: Iterable[tuple[str, str, bytes]] = ()) -> None:
        super().__init__(own.host)
        self.claims_generation = 0
        """Increases with every change of the claims."""
        self.claim_listeners: list[Callable[[Claim], None]] = []
        """Called with each claim that was added, changed or removed. They must not write to this channel."""
        self.departure_listeners: list[Callable[[PeerName], None]] = []
        """Called with each host that has left the cluster, just before its entries are erased."""
        self.endpoints = EndpointIndex()
        self._ephemeral: Set[PeerName] = frozenset()
        self._claims: dict[tuple[PeerName, str], Claim] = {}  # by host and key
        self._project_claims: dict[ClaimKind, dict[str, set[tuple[PeerName, str]]]] = {}
        """The keys of ``_claims``, by kind and project."""
        self._port_owners: PortOwners | None = None
        self._decoded: dict[PeerName, dict[str, ContainerRecord | None]] = {}
        """Caches the records that were read since their last change. Caching all would take much memory."""
        self._by_project: dict[str, set[tuple[PeerName, str]]] = {}  # the hosts and keys of its containers
        self._changed_projects: set[str] = set()
        self._restore(stored)
        self._own = own
        self._write(_HOST, _encode(own))

    # -- reading ---------------------------------------------------------------------------------------------

    def hosts(self) -> dict[PeerName, HostRecord]:
        """The hosts that have entries, including this host."""
        return {host: self.host_record(host) or HostRecord(host=host) for host in sorted(self._hosts)}

    def host_record(self, host: PeerName) -> HostRecord | None:
        entry = self._entries_of(host).entries.get(_HOST)
        return _decode(host, entry.body, HostRecord) if entry is not None else None

    @property
    def peers(self) -> Set[PeerName]:
        """The keys of ``hosts``, without the cost of decoding."""
        return self._hosts.keys()

    def reports(self, host: PeerName) -> bool:
        """Whether a host gossips its containers, or did until it became unreachable.

        False for Weave Net peers. A host that has switched back to Weave Net leaves outdated records behind.
        They are recognized by their UID, which differs from the host's UID in the topology.
        """
        record, current = self.host_record(host), self._topology.get(host)
        # The topology lacks an unreachable host, and has the UID 0 for a host of which only the ID is known.
        return record is not None and (current is None or current.uid in (0, record.uid))

    def get(self, host: PeerName, container_id: str) -> ContainerRecord | None:
        return self._container(host, _CONTAINER + container_id)

    def of_host(self, host: PeerName, with_created: bool = False) -> list[ContainerRecord]:
        """``with_created``: include the containers that have never run."""
        keys = sorted(key for key in self._entries_of(host).entries if key.startswith(_CONTAINER))
        return self._containers(((host, key) for key in keys), with_created)

    def all(self) -> list[ContainerRecord]:
        """The containers that have run on any host, ordered by peer ID and container ID."""
        return [record for host in sorted(self._hosts) for record in self.of_host(host)]

    def of_project(self, project: str, with_created: bool = False) -> list[ContainerRecord]:
        """The containers of a Compose project or Nomad job, in the order of ``all``."""
        return self._containers(sorted(self._by_project.get(project, ())), with_created)

    def claims(self, kind: ClaimKind, project: str | None = None) -> list[Claim]:
        """The claims of all hosts: the highest generation first, then the lowest peer ID."""
        by_project = self._project_claims.get(kind, {})
        groups = by_project.values() if project is None else [by_project.get(project, set())]
        found = (
            self._claims[host, key]
            for keys in groups
            for host, key in keys
            if host not in self._ephemeral or (host == self._me and kind in _LOCAL_KINDS)
        )
        return sorted(found, key=lambda claim: (-claim.generation, claim.host, claim.project, claim.subject))

    def project_claims(self, project: str) -> list[Claim]:
        """A project's claims of all kinds."""
        return [claim for kind in ClaimKind for claim in self.claims(kind, project)]

    @property
    def port_owners(self) -> PortOwners:
        """The same object until the claims on ports change."""
        if self._port_owners is None:
            self._port_owners = PortOwners([*self.claims(ClaimKind.PORT), *self.claims(ClaimKind.ENDED)])
        return self._port_owners

    # -- writing this host's entries -------------------------------------------------------------------------

    def set_published_addresses(self, text: str) -> None:
        self._write(_HOST, _encode(structs.replace(self._own, published_addresses=text)))

    def put(self, record: ContainerRecord) -> None:
        """Add or replace the record of a container. Raises UserError if this host has too many."""
        self._write(_CONTAINER + record.id, _encode(record))

    def remove(self, container_id: str) -> None:
        self._write(_CONTAINER + container_id, b"")

    def claim(self, claim: Claim) -> None:
        """Add a claim, or replace the claim with the same kind, project and subject. Raises UserError."""
        self._write(_key_of(claim), _encode(claim))

    def release(self, claim: Claim) -> None:
        self._write(_key_of(claim), b"")

    # -- calls of the node -----------------------------------------------------------------------------------

    def changed_projects(self) -> frozenset[str]:
        """The projects whose containers have changed since the last call."""
        changed, self._changed_projects = frozenset(self._changed_projects), set()
        return changed

    def set_ephemeral(self, hosts: Set[PeerName]) -> None:
        """Ignore the claims of these hosts: they may vanish at any time, and must not block other hosts."""
        changed, self._ephemeral = hosts ^ self._ephemeral, hosts
        if not changed:
            return
        affected = [claim for claim in self._claims.values() if claim.host in changed]
        for claim in affected:
            self.generation += 1
            self._claim_changed(claim)

    # -- inside ----------------------------------------------------------------------------------------------

    def _apply(self, host: PeerName, update: Update) -> None:
        """Apply an update. If it erases a host that has left, keep that host's data claimed.

        This host writes claims of its own for that data, and stores them together with the erasure.
        """
        has_left = host != self._me and self._erases(host, update)
        kept = self._kept_claims(host) if has_left else []
        if has_left:
            for listener in self.departure_listeners:
                listener(host)
        super()._apply(host, update)
        for claim in kept:
            with suppress(UserError):  # this host's entries are full, which `status` reports for containers
                self.claim(claim)

    def _erases(self, host: PeerName, update: Update) -> bool:
        """Whether an update deletes all entries of a host, and adds none."""
        entries = self._entries_of(host).entries
        only_deletes = all(entry is None for entry in update.entries.values())
        return only_deletes and bool(entries) and entries.keys() <= update.entries.keys()

    def _kept_claims(self, departed: PeerName) -> list[Claim]:
        """The claims that this host writes in place of a departed host's claims."""
        record = self.host_record(departed) or HostRecord(host=departed)
        projects = {claim.project for (host, _), claim in self._claims.items() if host == departed}
        return [
            claim
            for project in sorted(projects)
            for claim in after_departure(
                record, self.project_claims(project), self.of_project(project), self.peers
            )
        ]

    def _containers(self, keys: Iterable[tuple[PeerName, str]], with_created: bool) -> list[ContainerRecord]:
        records = filter(None, (self._container(host, key) for host, key in keys))
        return [record for record in records if with_created or record.state is not State.CREATED]

    def _container(self, host: PeerName, key: str) -> ContainerRecord | None:
        if (entry := self._entries_of(host).entries.get(key)) is None:
            return None
        decoded = self._decoded.setdefault(host, {})
        if key not in decoded:
            record = _decode(host, entry.body, ContainerRecord)
            decoded[key] = record if record is not None and key == _CONTAINER + record.id else None
        return decoded[key]

    def _entry_changed(self, host: PeerName, key: str, old_body: bytes, body: bytes) -> None:
        """Update the indexes and caches. The base class calls this for each changed entry of any host."""
        if key.startswith(_CONTAINER):
            self._index(host, key, old_body, body)
        if (decoded := self._decoded.get(host)) is not None:
            decoded.pop(key, None)
            if not decoded:
                del self._decoded[host]
        if key.startswith(_CLAIM):
            self._index_claim(host, key, body)

    def _index_claim(self, host: PeerName, key: str, body: bytes) -> None:
        """Update ``_claims`` and ``_project_claims``. A change is reported, and saved immediately."""
        before = self._claims.pop((host, key), None)
        if (claim := _decode_claim(host, key, body)) is not None:
            self._claims[host, key] = claim
        changed = claim or before  # ``before`` if the claim was removed
        if claim == before or changed is None:
            return
        by_project = self._project_claims.setdefault(changed.kind, {})
        keys = by_project.setdefault(changed.project, set())
        if claim is None:
            keys.remove((host, key))
        else:
            keys.add((host, key))
        if not keys:
            del by_project[changed.project]
        self._claim_changed(changed)
        self.save_now()

    def _claim_changed(self, claim: Claim) -> None:
        self.claims_generation += 1
        # A LOST or ENDED claim replaces or cancels the claim in ``about``, which may be on a port.
        if (claim.about or claim).kind is ClaimKind.PORT:
            self._port_owners = None
        for listener in self.claim_listeners:
            listener(claim)

    def _index(self, host: PeerName, key: str, old_body: bytes, body: bytes) -> None:
        """Update ``_by_project`` and ``endpoints`` for a changed container record."""
        before, after = (_decode(host, each, ContainerRecord) for each in (old_body, body))
        if before is not None and before.project:
            self._changed_projects.add(before.project)
            self._by_project[before.project].remove((host, key))
            if not self._by_project[before.project]:
                del self._by_project[before.project]
        if after is not None and after.project:
            self._changed_projects.add(after.project)
            self._by_project.setdefault(after.project, set()).add((host, key))
        self.endpoints.replace(before, after)

    def _write(self, key: str, body: bytes) -> None:
        """Set and gossip one entry of this host. An empty ``body`` removes it. Raises UserError."""
        own = self._entries_of(self._me)
        if body == own.entries.get(key, Entry(0, b"")).body:
            return
        update = Update(own.floor, {key: Entry(next_version(own.last_version), body)})
        if len(key) > MAX_KEY_LENGTH:
            raise UserError(f"the name {key[1:60]}... is too long to share with other hosts")
        if own.growth(update) > max(0, MAX_HOST_BYTES - own.size):
            raise UserError(
                f"the records of this host's containers exceed the limit of {MAX_HOST_BYTES >> 20} MiB;"
                " remove stopped containers"
            )
        self._apply(self._me, update)
        self.outbox.append(Broadcast(frozenset(((self._me, key),))))
        if own.tombstones > max(MIN_TOMBSTONES, len(own.entries) - own.tombstones):
            # Replace the tombstones by a higher floor, and gossip all entries with it.
            removed = (key for key, entry in own.entries.items() if not entry.body)
            self._apply(self._me, Update(own.last_version, dict.fromkeys(removed)))
            self.outbox.append(Broadcast(frozenset((self._me,))))

    def _correct(self, theirs: Update) -> None:
        """Override another host's newer copy of this host's entries: send all entries with higher versions.

        Such a copy exists if the other hosts have erased this host, or if this host's disk has lost changes.
        Container records in the copy are discarded, because the local runtimes know the containers better.
        But a claim may exist only in the copy, and must not be lost, so it is adopted.

        The base class calls this. ``theirs`` has only the differences between the copy and our entries.
        """
        own = self._entries_of(self._me)
        bodies = {key: entry.body for key, entry in own.entries.items() if entry.body}
        room = MAX_HOST_BYTES - own.size
        for key, entry in theirs.entries.items():
            ours = self._claims.get((self._me, key))
            copy = _decode_claim(self._me, key, entry.body) if entry is not None else None
            is_removed_there = entry is None or not entry.body
            is_better_there = copy is not None and (ours is None or copy.generation > ours.generation)
            if ours is not None and is_removed_there:
                # The other hosts have removed this claim, so it returns with the lowest rank.
                bodies[key] = _encode(structs.replace(ours, generation=0))
            elif entry is not None and is_better_there:
                room -= size_of(key, entry)
                if room >= 0:
                    bodies[key] = entry.body
        versions = (entry.version for entry in theirs.entries.values() if entry is not None)
        floor = max(own.last_version, theirs.floor, *versions)
        renewed = {key: Entry(next_version(floor), body) for key, body in bodies.items()}
        deleted = dict.fromkeys(own.entries)  # the tombstones are not renewed: the floor replaces them
        self._apply(self._me, Update(floor, deleted | renewed))
        self.outbox.append(Broadcast(frozenset((self._me,))))


def _key_of(claim: Claim) -> str:
    return f"{_CLAIM}{claim.kind} {claim.project} {claim.subject}"


def _encode[Value: (HostRecord, ContainerRecord, Claim)](value: Value) -> bytes:
    """Encode a value without its host. ``_decode`` takes the host from the map that has the entry."""
    return msgspec.msgpack.encode(structs.replace(value, host=UNKNOWN_PEER))


def _decode[Value: (HostRecord, ContainerRecord, Claim)](
    host: PeerName, body: bytes, kind: type[Value]
) -> Value | None:
    """None for a tombstone, and for what this version cannot read."""
    if not body:
        return None
    try:
        return structs.replace(msgspec.msgpack.decode(body, type=kind), host=host)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None


def _decode_claim(host: PeerName, key: str, body: bytes) -> Claim | None:
    claim = _decode(host, body, Claim)
    return claim if claim is not None and key == _key_of(claim) and is_version(claim.generation) else None
