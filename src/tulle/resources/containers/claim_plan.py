"""Decides which claims one host should have for one project: on its data, its name and its published ports.

``plan`` is a pure function of the gossiped claims of all hosts, and of what this host observes. The daemon
and the simulator call it after each change, and gossip the result. A claim on data lives like this:

1. It begins when a container that writes to a volume has run on a tulle network.
2. It ages, which raises its rank against rivals (see ``claims``).
3. If another host's claim beats it, this host replaces it with a *mark*: a claim of the kind OUTDATED, which
   keeps the losing copy out of use until a user claims or deletes that copy.
4. Otherwise it ends when its data is deleted. It is *held* until all hosts that it has beaten have stored
   their marks, or their copies would take over.

A host that has lost its state gets a new peer ID. It recognizes the claims of its previous ID by the
fingerprints of their directories, and *inherits* them. A clone of a machine has the same fingerprints, so
nothing is inherited from a connected host. A host that stays connected for ``CLONE_AFTER`` is a clone for
good.

Here, a statement is not a membership record, but a claim about another claim (``Claim.about``). A LOST
statement preserves the claim of a host that has left the cluster, and an ENDED statement ends a claim. If a
user has *released* a claim, its ENDED statement says that no other copy is known to have replaced the data.

A claim's generation is ``FIRST`` at first, and higher after a user's command. It is ``PROVISIONAL``, the
lowest, if the host joined with the container. The ``subject`` of a claim on data is its ``service``, followed
by any ``container_name`` and ``hostname``. "0.16" is that release of tulle, which had other rules.
"""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import structs

from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import (
    FIRST,
    KEPT_SECONDS,
    PROVISIONAL,
    aged,
    covers,
    ending,
    rank,
    volumes_of,
    with_volumes,
)
from tulle.resources.containers.data_owners import DataOwners, scratch_keys
from tulle.resources.containers.notices import NOTICE_KINDS, notices
from tulle.resources.containers.observations import LocalContainer, Mount, Observations
from tulle.resources.containers.port_plan import PortUse, port_claims
from tulle.resources.containers.record import Claim, ClaimKind, Storage, Volume

CLONE_AFTER = 60.0
"""Seconds for which a host with this host's directories must be connected to count as another machine. The
previous peer ID may seem connected until it has timed out."""
KEPT_AFTER_RETURN = 60.0
"""Seconds for which a host that has returned without its state can still find its lost claims."""
QUEUE_RECHECK = 5.0
"""Seconds between two plans while a claim depends on the queue for a port."""
MAX_UNUSED = 256
"""A host's limit for each kind of claim, among the projects that have no container there. A CI runner gives
each job a new project name, and the directory that the jobs mount is never deleted."""

_NO_PORTS = PortUse()

Deadlines = Mapping[Hashable, float]
"""The running timers, which each plan passes to the next: the monotonic time at which each is due."""


class Plan(NamedTuple):
    claims: list[Claim]
    """All claims that this host should have for the project."""
    deadlines: Deadlines
    """Pass these to the next plan, and plan again at the earliest of them."""
    clones: set[PeerName]
    """The hosts that have turned out to be other machines with this host's directories."""
    erased: set[PeerName]
    """Previous peer IDs of this host whose gossiped entries the caller must erase, because an inherited claim
    has ended and its original would apply again. Erase them before writing ``claims``, or their data would be
    reported as lost."""
    is_waiting: bool
    """Whether the plan waits to learn if a connected host is a clone, or this host's previous peer ID."""


def plan(
    claims: Sequence[Claim], seen: Observations, deadlines: Deadlines, now: float, ports: PortUse = _NO_PORTS
) -> Plan:
    """Decide this host's claims. ``claims`` come from all hosts on the project.

    Call it again whenever the claims have changed, even if its own result has changed them.
    """
    return _Planner(claims, seen, deadlines, now).run(ports)


def beyond_limit(unused: Iterable[Claim]) -> list[Claim]:
    """The claims to drop, so that ``MAX_UNUSED`` of each kind remain. Claims that a user has made are kept
    first, and then those whose services have run longest."""
    by_kind: dict[ClaimKind, list[Claim]] = {}
    for claim in sorted(unused, key=lambda claim: (claim.generation > FIRST, claim.tenure), reverse=True):
        by_kind.setdefault(claim.kind, []).append(claim)
    return [claim for claims in by_kind.values() for claim in claims[MAX_UNUSED:]]


class _Planner:
    """Makes one plan. ``_own`` begins as this host's present claims, and each step of ``run`` edits it.

    ``_owners`` ranks the claims on data of all hosts. Each edit invalidates it, so a local variable
    ``owners`` is a snapshot from before the edits that follow. It has:

        standing      the claims in effect
        beaten        the claims that have lost their service, or all their volumes, to better claims
        lost          the claims of hosts that have left, from LOST statements; ranked like all others
        outdated()    the marks, except released marks
        endings.of    the ENDED statement about a claim, or None; an ended claim is not ranked

    ``endings.renewed`` raises the generation of a new claim, so that no old ENDED statement applies to it.
    """

    def __init__(self, claims: Sequence[Claim], seen: Observations, deadlines: Deadlines, now: float) -> None:
        self._seen, self._me, self._old_deadlines, self._now = seen, seen.host, deadlines, now
        self._others = [claim for claim in claims if claim.host != seen.host]
        self._own = {claim.key: claim for claim in claims if claim.host == seen.host}
        self._index: DataOwners | None = None
        self._deadlines: dict[Hashable, float] = {}
        self._clones: set[PeerName] = set()
        self._erased: set[PeerName] = set()
        self._undecided: set[PeerName] = set()  # each may be this host's previous peer ID, or a clone
        self._left_over: list[Volume] = []  # directories that remain after their claim has ended

    def run(self, ports: PortUse) -> Plan:
        if not self._seen.is_ephemeral:
            self._inherit()
            self._recover_lost()
        for claim in self._mine(ClaimKind.DATA):
            self._accept_losses(claim)
        for container in sorted(self._seen.containers, key=lambda each: (not each.runs, each.id)):
            if container.has_run and container.uses_tulle and not container.is_replicated:
                self._claim_or_mark(container.with_borrowed(self._seen.containers))
        for claim in self._mine(ClaimKind.DATA):
            self._age_or_end(claim)
        for mark in self._mine(ClaimKind.OUTDATED):
            self._update_mark(mark)
        self._update_statements()
        if not self._seen.is_ephemeral:
            self._update_name()
            self._replace(NOTICE_KINDS, notices(self._owners, self._seen, self._left_over))
            on_ports = port_claims(self._seen.project, self._mine(ClaimKind.PORT), ports, self._is_due)
            self._replace([ClaimKind.PORT], on_ports)
            if ports.queues:
                self._deadlines["queue"] = self._now + QUEUE_RECHECK
        claims = list(self._own.values())
        return Plan(claims, self._deadlines, self._clones, self._erased, is_waiting=bool(self._undecided))

    # -- a previous peer ID ----------------------------------------------------------------------------------

    def _inherit(self) -> None:
        """Take over each *twin*: a claim of another peer ID on this host's own directories or containers."""
        for claim in self._mine(ClaimKind.DATA):
            if claim.previous_host in self._seen.connected:  # it was inherited from a clone that was off
                self._drop(claim)
        owners = self._owners
        for twin in filter(self._is_twin, [*owners.standing, *owners.beaten, *owners.outdated()]):
            own = self._own.get((ClaimKind.DATA, twin.project, twin.subject))
            is_outdated = any(mark.service == twin.service for mark in self._mine(ClaimKind.OUTDATED))
            if twin.host in self._seen.connected:
                is_clone = self._is_due(("clone", twin.host), CLONE_AFTER)
                (self._clones if is_clone else self._undecided).add(twin.host)
            elif own is not None and own.generation > max(twin.generation, FIRST):
                # A user has decided since, so ``own`` stays. ``previous_host`` makes hosts ignore the twin.
                self._put(structs.replace(own, previous_host=twin.host))
            elif not is_outdated:
                self._put(structs.replace(twin, previous_host=twin.host))

    def _recover_lost(self) -> None:
        """Restore this host's claims and marks from the LOST statements that other hosts have kept.

        A host deletes its state when it leaves, but may join again with its data and its outdated copies. If
        it has another peer ID then, ``_inherit`` restores the claims on data, and this only the marks.
        """
        on_data = self._mine(ClaimKind.DATA)
        marked = {mark.service for mark in self._mine(ClaimKind.OUTDATED)}
        for lost in filter(None, (claim.about for claim in self._owners.of_kind(ClaimKind.LOST))):
            own_generations = [claim.generation for claim in on_data if claim.service == lost.service]
            if lost.service in marked or not self._is_here(lost):
                continue
            is_at_most_provisional = max(own_generations, default=PROVISIONAL) == PROVISIONAL
            if lost.kind is ClaimKind.OUTDATED and is_at_most_provisional:
                self._put(lost)
            elif lost.kind is ClaimKind.DATA and lost.host == self._me and not own_generations:
                self._put(structs.replace(lost, generation=PROVISIONAL))

    def _is_here(self, claim: Claim) -> bool:
        """Whether a claim is about directories on this host, by their fingerprints.

        Machines from one disk image may have the same directory with settings. So if the claim has named
        volumes, only those are compared.
        """
        volumes = [each for each in volumes_of(claim) if each.storage is Storage.NAMED] or volumes_of(claim)
        here = {directory.location.fingerprint for directory in self._seen.directories.values()} - {""}
        return any(location.fingerprint in here for volume in volumes for location in volume.locations)

    def _is_twin(self, claim: Claim) -> bool:
        """Whether another host's claim is about this host's data."""
        if claim.host == self._me or claim.host in self._seen.clones:
            return False
        return self._is_here(claim) or claim.host in self._seen.same_containers

    # -- losses ----------------------------------------------------------------------------------------------

    def _accept_losses(self, claim: Claim) -> None:
        """Give up the volumes that a better claim or a statement has taken, and mark them as outdated."""
        owners, volumes = self._owners, volumes_of(claim)
        if self._waits(owners.of_service(claim.service)):
            return
        ended = owners.endings.of(claim)
        kept = [] if ended else owners.kept_volumes(claim)
        if claim.generation == PROVISIONAL:
            # It was made before this host got its lost state back, so the recovered marks take precedence.
            kept = [
                each for each in kept if not any(covers(mark, each) for mark in owners.outdated(self._me))
            ]
        if ended or len(kept) < len(volumes):
            self._reduce(claim, kept)
            lost = [volume for volume in volumes if volume not in kept]
            self._mark(claim.service, lost, is_released=ended is not None and ended.is_released)

    def _waits(self, claims: Iterable[Claim]) -> bool:
        """Whether one of these claims is of a host that may turn out to be this host's previous peer ID."""
        return any(claim.host in self._undecided for claim in claims)

    def _mark(self, service: str, volumes: Iterable[Volume], *, is_released: bool = False) -> None:
        """Store that this host's copy of these volumes is outdated.

        A volume that ``is_awaited`` gets no mark: a user moved its claim here, but no container has used it.
        """
        new = Claim(kind=ClaimKind.OUTDATED, project=self._seen.project, subject=service, volumes=())
        # The mark stays released only if all its volumes were released, so a new mark begins as released.
        old = self._own.get(new.key, structs.replace(new, is_released=True))
        if used := [volume for volume in volumes if not volume.is_awaited]:
            mark = structs.replace(old, is_released=is_released and old.is_released)
            self._put(with_volumes(mark, _merged(volumes_of(old), used)))

    def _update_mark(self, mark: Claim) -> None:
        """Remove from a mark the volumes that are gone, or that this host owns again.

        The mark of a copy that a user has only released stops nothing. It becomes a normal mark as soon as
        another host claims the service or a volume.
        """
        kept = []
        is_released = mark.is_released and not self._foreign(self._owners.of_service(mark.service))
        for volume in volumes_of(mark):
            owners = self._owners.of_volume(volume)
            is_owned_here = any(owner.host == self._me for owner in owners)
            if not (is_owned_here or self._is_gone(volume) or self._is_emptied(volume)):
                kept.append(volume)
                is_released = is_released and not owners
        self._reduce(structs.replace(mark, is_released=is_released), kept)

    def _foreign(self, claims: Iterable[Claim]) -> list[Claim]:
        return [claim for claim in claims if claim.host != self._me]

    # -- beginnings ------------------------------------------------------------------------------------------

    def _claim_or_mark(self, container: LocalContainer) -> None:
        """Claim the volumes that a container has written to, and mark those that belong to another host."""
        owners, service = self._owners, container.service
        foreign = list(owners.foreign_mounts(self._me, container))  # another host's data, or an outdated copy
        marks = [mark for mark in self._mine(ClaimKind.OUTDATED) if mark.service == service]
        if any(self._waits(obstacle.claims) for obstacle in foreign) or (marks and not container.runs):
            return
        is_owner = owners.is_owner(self._me, service)
        written = [self._located(mount) for mount in container.written]
        is_deleted = not all(volume.locations or volume.storage is Storage.CONTAINER for volume in written)
        if is_deleted and (container.is_removed or not container.runs):
            return
        # A container ``is_tolerated`` if it already ran under 0.16, which saw no data in it. It goes on, with
        # a shared claim that displaces no other host.
        follows_normal_rules = (is_owner and written) or marks or self._seen.is_ephemeral
        if container.is_tolerated and not follows_normal_rules:
            if written or foreign:
                shared = structs.replace(self._new_claim(container), generation=FIRST, is_shared=True)
                self._put(with_volumes(structs.replace(shared, is_upgraded=True), written))
            return
        taken = {obstacle.mount.volume.key for obstacle in foreign}
        self._mark(service, [volume for volume in written if volume.key in taken])
        free = [volume for volume in written if volume.key not in taken]
        if not free or self._seen.is_ephemeral:
            return
        if is_owner:
            self._extend(container, free)
        elif not foreign:
            # A stopped container gets a new claim only if it would be allowed to start.
            is_refused = not container.runs and owners.refusal(self._me, container, self._seen.containers)
            if not is_refused:
                self._put(with_volumes(owners.endings.renewed(self._new_claim(container)), free))

    def _new_claim(self, container: LocalContainer) -> Claim:
        return Claim(
            kind=ClaimKind.DATA,
            project=self._seen.project,
            subject=container.subject,
            generation=PROVISIONAL if container.is_found else FIRST,  # found: it started before this daemon
            has_older_data=container.has_older_data,
            is_job=container.is_one_off,
            volumes=(),
        )

    def _extend(self, container: LocalContainer, volumes: list[Volume]) -> None:
        """Add a container's volumes to this host's claim on its service.

        A claim's subject includes the ``container_name`` and ``hostname``, for hosts with 0.16. If these have
        changed, the service gets a claim with the new subject. The old claim stays while it is held.
        """
        own = [claim for claim in self._mine(ClaimKind.DATA) if claim.service == container.service]
        best = max(own, key=lambda claim: (rank(claim), claim.subject == container.subject))
        extended = with_volumes(best, _merged(*map(volumes_of, own), volumes))
        extended = structs.replace(extended, is_job=best.is_job and container.is_one_off)
        if container.is_one_off or not container.runs:
            self._put(extended)
            return
        if container.subject != best.subject:
            extended = self._owners.endings.renewed(structs.replace(extended, subject=container.subject))
        self._put(extended)
        in_use = {each.subject for each in self._seen.containers if not each.is_one_off}
        for claim in own:
            if claim.subject not in in_use and not self._is_held(claim):
                self._drop(claim)

    def _located(self, mount: Mount) -> Volume:
        """The mount's volume with its location on this host, or without one if its directory is missing."""
        directory = self._seen.directories.get(mount.source)
        return structs.replace(mount.volume, locations=(directory.location,) if directory else ())

    # -- ageing and ends -------------------------------------------------------------------------------------

    def _age_or_end(self, claim: Claim) -> None:
        """Drop the volumes of a claim that are gone, and age what remains.

        Deleting all named volumes of a stopped service, as ``down --volumes`` does, ends its whole claim.
        """
        if claim not in self._owners.standing:  # it waits for a host that may be this host's previous ID
            return
        containers = [each for each in self._seen.containers if each.service == claim.service]
        is_in_use = any(each.runs and each.uses_tulle for each in containers)
        volumes = volumes_of(claim)
        if not volumes:  # the shared claim of a reader that 0.16 has allowed here
            if not containers and self._is_due(("unused", claim.key), KEPT_SECONDS):
                self._drop(claim)
            return
        kept = [each for each in volumes if not (self._is_gone(each) or _is_given_up(each, containers))]
        named = [volume for volume in volumes if volume.storage is Storage.NAMED]
        is_deleted = bool(named) and not is_in_use and all(map(self._is_gone, named))
        if (is_deleted or len(kept) < len(volumes)) and not self._is_held(claim):
            if is_deleted:
                self._left_over += kept
                self._reduce(claim, [])
            else:
                self._reduce(claim, kept)
        if (current := self._own.get(claim.key)) is not None:
            current = with_volumes(current, volumes_of(current))  # converts a claim that 0.16 has stored
            self._put(aged(current, self._is_due, is_in_use=is_in_use, has_contact=self._seen.has_contact))

    def _is_held(self, claim: Claim) -> bool:
        """Whether a claim must stay, because another host's losing copy would take over without it.

        That is so until the other host has stored its mark. A host with 0.16 never does, so its second copy
        holds the claim for as long as that copy runs.
        """
        marked = {(mark.host, mark.service) for mark in self._owners.outdated()}
        # ``cut_off_elsewhere`` has the host and service of each losing copy that still runs.
        unmarked = {service for _, service in self._seen.cut_off_elsewhere - marked}
        return bool(self._owners.overruled_by(claim)) or claim.service in unmarked

    def _is_gone(self, volume: Volume) -> bool:
        """Whether a volume is known to be deleted. An anonymous volume is gone with its last container."""
        if volume.storage is Storage.CONTAINER:
            existing = (each for each in self._seen.containers if not each.is_removed)
            is_used = any(mount.volume.key == volume.key for each in existing for mount in each.written)
            return not (is_used or volume.is_awaited) and self._seen.knows_all_containers
        return bool(volume.locations) and self._seen.deleted >= set(volume.locations)

    def _is_emptied(self, volume: Volume) -> bool:
        """Whether an empty directory has replaced a volume. A copy on another disk is still the same data."""
        found = [self._seen.directories.get(location.path) for location in volume.locations]
        return bool(found) and all(
            directory is not None
            and not directory.has_files
            and directory.location.fingerprint != location.fingerprint
            for directory, location in zip(found, volume.locations, strict=True)
        )

    # -- statements and the name -----------------------------------------------------------------------------

    def _update_statements(self) -> None:
        """End the lost claims that this host has replaced, and drop the statements that are not needed.

        If several hosts have made the same statement, only the host with the lowest peer ID keeps it.
        """
        owners = self._owners
        for claim in owners.standing:
            if claim.host != self._me:
                continue
            for other in owners.overruled_by(claim):
                if other in owners.lost and other in owners.beaten:
                    self._put(ending(other))
        owners = self._owners  # now with those ENDED statements
        for own in (*self._mine(ClaimKind.LOST), *self._mine(ClaimKind.ENDED)):
            duplicates = (each for each in self._others if structs.replace(each, host=self._me) == own)
            if not self._is_needed(own, owners) or any(each.host < self._me for each in duplicates):
                self._drop(own)

    def _is_needed(self, statement: Claim, owners: DataOwners) -> bool:
        """Whether a LOST or ENDED statement of this host still has an effect."""
        about = statement.about or statement
        is_member = about.host in self._seen.members  # it is in the cluster, reachable or not
        if statement.kind is ClaimKind.LOST and is_member:
            # The host is back, and may restore its claim from the statement.
            return not (owners.endings.of(about) or self._is_due(("back", statement.key), KEPT_AFTER_RETURN))
        if about.kind is ClaimKind.OUTDATED:
            # Needed until the copy's host is back under another peer ID. The copy's directories then appear
            # in a mark, or in a claim that is not provisional.
            decided = *owners.outdated(), *(each for each in owners.standing if each.generation >= FIRST)
            known = {location for each in decided for location in each.locations if location.fingerprint}
            return bool(about.locations) and not known >= set(about.locations)
        if statement.kind is ClaimKind.LOST:  # needed until an ENDED statement or an heir replaces the claim
            return about in owners.standing or about in owners.beaten
        # Only ENDED statements remain.
        if is_member:  # needed until the host has removed the ended claim
            return any(
                (claim.host, claim.key) == (about.host, about.key) and owners.endings.of(claim)
                for claim in owners.claims
            )
        return about.kind is ClaimKind.DATA  # the host has left, and may return with its data

    def _update_name(self) -> None:
        """Claim a generic project name, such as "app", while the project has its directory on this host.

        Any number of hosts can have such a claim. It only lets ``refusals.name_in_use`` notice an unrelated
        project with the same name.
        """
        seen, endings = self._seen, self._owners.endings
        new = Claim(kind=ClaimKind.PROJECT, project=seen.project)
        own = self._own.get(new.key)
        if own is not None and endings.of(own):
            self._drop(own)
            return
        # A container has a ``directory`` only if its project's name is generic.
        running = [each for each in seen.containers if each.directory and each.runs and each.uses_tulle]
        if running:
            directory = seen.directories.get(running[0].directory)
            locations = (directory.location,) if directory else ()
            self._put(
                structs.replace(own or endings.renewed(new), detail=running[0].directory, locations=locations)
            )
        elif own is not None and not own.is_confirmed:  # a name that a user has confirmed stays claimed
            # A project whose directory is elsewhere, as with DOCKER_HOST, ends with its containers. The
            # claim stays if other hosts have the name too, because this host's next start would be refused.
            is_abandoned = not seen.containers and len(self._owners.of_kind(ClaimKind.PROJECT)) == 1
            has_ended = (seen.deleted >= set(own.locations)) if own.locations else is_abandoned
            if has_ended:
                self._drop(own)

    @property
    def _owners(self) -> DataOwners:
        """The index of all claims, including the changes that this plan has made so far."""
        if self._index is None:
            self._index = DataOwners([*self._others, *self._own.values()], self._seen.members)
        return self._index

    def _mine(self, kind: ClaimKind) -> list[Claim]:
        return [claim for claim in self._own.values() if claim.kind is kind]

    def _put(self, claim: Claim) -> None:
        claim = structs.replace(claim, host=self._me)
        if self._own.get(claim.key) != claim:
            self._own[claim.key], self._index = claim, None

    def _replace(self, kinds: Sequence[ClaimKind], claims: Iterable[Claim]) -> None:
        """Replace all of this host's claims of these kinds."""
        self._own = {key: claim for key, claim in self._own.items() if claim.kind not in kinds}
        self._index = None
        for claim in claims:
            self._put(claim)

    def _drop(self, claim: Claim) -> None:
        del self._own[claim.key]
        self._index = None

    def _reduce(self, claim: Claim, volumes: Sequence[Volume]) -> None:
        """Keep only these volumes of a claim, or end it if there are none."""
        if volumes:
            self._put(with_volumes(claim, volumes))
            return
        self._drop(claim)
        if claim.previous_host and claim.kind is ClaimKind.DATA:
            self._erased.add(claim.previous_host)

    def _is_due(self, key: Hashable, seconds: float) -> bool:
        """A timer: true once successive plans have asked about ``key`` for this long.

        The first call starts the timer, and a plan that does not ask about it cancels it.
        """
        self._deadlines[key] = self._old_deadlines.get(key, self._now + seconds)
        return self._now >= self._deadlines[key]


def _merged(*groups: Iterable[Volume]) -> list[Volume]:
    """The volumes of all groups. A later volume replaces an earlier volume with the same key."""
    return list({volume.key: volume for group in groups for volume in group}.values())


def _is_given_up(volume: Volume, containers: Sequence[LocalContainer]) -> bool:
    """Whether a service was recreated without keeping data in a volume. A named volume that it no longer
    mounts stays claimed, because the change may be a mistake."""
    regular = [each for each in containers if not each.is_one_off and not each.is_removed]
    is_written = any(mount.volume.key == volume.key for each in containers for mount in each.written)
    if is_written or not any(each.has_run for each in regular):
        return False
    # ``scratch_keys``: the volumes that it now uses only for logs, caches or a replica's own data.
    return volume.storage is not Storage.NAMED or volume.key in scratch_keys(regular)
