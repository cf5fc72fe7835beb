"""Says which host owns each service and volume of a project, and what stops a container on another host.

A claim covers a service together with the volumes that it writes to. The claims are taken in the order of
their rank. A claim *stands* unless a better claim of another host has its service, or better claims have all
its volumes. So one host wins a service as a whole, even if the service shares a volume with others.
"""

from collections.abc import Iterable, Iterator, Sequence, Set
from enum import Enum, auto
from typing import NamedTuple

from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import FIRST, Endings, covers, is_from_before, rank, volumes_of
from tulle.resources.containers.observations import Access, LocalContainer, Mount
from tulle.resources.containers.record import Claim, ClaimKind, Storage, Volume


class Cause(Enum):
    ELSEWHERE = auto()
    """Another host owns the service or the volume."""
    LOST = auto()
    """Its owner has left the cluster."""
    OUTDATED = auto()
    """No host owns it, but this host's copy has lost earlier."""
    UNCLAIMED = auto()
    """No host owns it, but another host has files in it."""


class Obstacle(NamedTuple):
    """Why a host must not use a mount. ``claims`` are the evidence, the best one first."""

    cause: Cause
    mount: Mount
    claims: Sequence[Claim]


class DataOwners:
    """An index of one project's claims. ``members``: the hosts that have not left the cluster."""

    def __init__(self, claims: Iterable[Claim], members: Set[PeerName]) -> None:
        self.claims = list(claims)
        self.endings = Endings(self.claims)
        self.lost: dict[Claim, str] = {
            claim.about: claim.detail
            for claim in self.of_kind(ClaimKind.LOST)
            if claim.about is not None
            and claim.about.kind is ClaimKind.DATA
            and claim.about.host not in members
        }
        """The claims on data of hosts that have left, each with the name of its host."""
        on_data = [*self.of_kind(ClaimKind.DATA), *self.lost]
        inherited = {(claim.previous_host, claim.service) for claim in on_data}
        self.standing: list[Claim] = []
        """The claims in effect, the best one first."""
        self.beaten: list[Claim] = []
        self._owned_volumes: list[tuple[Claim, list[Volume]]] = []
        for claim in sorted(on_data, key=lambda claim: (rank(claim), claim.subject), reverse=True):
            if (claim.host, claim.service) not in inherited and not self.endings.of(claim):
                kept = self.kept_volumes(claim)
                (self.beaten if volumes_of(claim) and not kept else self.standing).append(claim)
                self._owned_volumes += [(claim, kept)] if kept else []

    # -- who owns what ---------------------------------------------------------------------------------------

    def of_service(self, service: str) -> list[Claim]:
        """The claims that own a service. There are several only if an earlier release allowed that."""
        return [claim for claim in self.standing if claim.service == service and volumes_of(claim)]

    def of_volume(self, volume: Volume) -> list[Claim]:
        """The claims that own a volume. Their host may have left: see ``lost``."""
        return [claim for claim, volumes in self._owned_volumes if any(map(volume.overlaps, volumes))]

    def outdated(self, host: PeerName | None = None) -> list[Claim]:
        """The copies that have lost, on one host or on all, except those that a user has only released."""
        marks = self.of_kind(ClaimKind.OUTDATED)
        return [mark for mark in marks if not mark.is_released and host in (None, mark.host)]

    def names(self) -> list[Claim]:
        """The claims on the project's name that no user has released."""
        return [claim for claim in self.of_kind(ClaimKind.PROJECT) if not self.endings.of(claim)]

    def of_kind(self, kind: ClaimKind) -> list[Claim]:
        return [claim for claim in self.claims if claim.kind is kind]

    def kept_volumes(self, claim: Claim) -> list[Volume]:
        """The volumes of a claim that no better claim has taken."""
        better = [other for other in self.standing if _displaces(other, claim)]
        if any(other.service == claim.service for other in better):
            return []
        return [volume for volume in volumes_of(claim) if not any(covers(other, volume) for other in better)]

    def overruled_by(self, claim: Claim) -> list[Claim]:
        """The claims that lose something to this claim, and whose hosts have not given that up yet."""
        return [
            other
            for other in (*self.standing, *self.beaten)
            if _displaces(claim, other)
            and (other.service == claim.service or any(covers(claim, each) for each in volumes_of(other)))
        ]

    # -- who may run what ------------------------------------------------------------------------------------

    def is_owner(self, host: PeerName, service: str) -> bool:
        """Whether a host may run a service, whatever else it mounts."""
        return any((claim.host, claim.service) == (host, service) for claim in self.standing)

    def obstacle(self, host: PeerName, container: LocalContainer) -> Obstacle | None:
        """What makes a container a second copy on a host. The owner of its service has no obstacle."""
        if self.is_owner(host, container.service):
            return None
        return next(self.foreign_mounts(host, container), None)

    def foreign_mounts(self, host: PeerName, container: LocalContainer) -> Iterator[Obstacle]:
        """The mounts of a container whose data is not this host's, the most important one first."""
        if container.is_replicated:
            return
        of_service = [] if self.is_owner(host, container.service) else self.of_service(container.service)
        for mount in sorted(container.mounts, key=_importance):
            owners = self.of_volume(mount.volume)
            if mount.access is Access.WRITES and of_service:
                yield self._owned(mount, of_service)
            elif any(claim.host == host for claim in owners):
                continue
            elif owners:
                yield self._owned(mount, owners)
            elif marks := [mark for mark in self.outdated(host) if covers(mark, mount.volume)]:
                yield Obstacle(Cause.OUTDATED, mount, marks)

    def refusal(
        self, host: PeerName, container: LocalContainer, siblings: Sequence[LocalContainer] = ()
    ) -> Obstacle | None:
        """Why a container must not start. ``siblings`` are the project's other containers on the host.

        The owner of a service starts it with a separate copy of another host's volume, and ``status`` reports
        that. A job that has only one-off containers, such as a backup, would use such a copy unnoticed.
        """
        is_owner = self.is_owner(host, container.service)
        members = (each for each in (container, *siblings) if each.service == container.service)
        if container.is_replicated or (is_owner and not all(each.is_one_off for each in members)):
            return None
        if (obstacle := next(self.foreign_mounts(host, container), None)) is not None or is_owner:
            return obstacle
        notices = [notice for notice in self.of_kind(ClaimKind.UNCLAIMED) if notice.host != host]
        free = scratch_keys([container, *siblings]) if notices else set()
        for mount in container.mounts:
            others = [notice for notice in notices if covers(notice, mount.volume)]
            is_open = others and mount.volume.key not in free and not self.of_volume(mount.volume)
            if is_open and not self._may_be_first(host, mount):
                return Obstacle(Cause.UNCLAIMED, mount, others)
        return None

    def _may_be_first(self, host: PeerName, mount: Mount) -> bool:
        """Whether a mount may be used although another host has files in it. Users copy directories with
        settings to each host, and fill read-only volumes on each. Other volumes need a user's decision."""
        if mount.volume.storage is not Storage.NAMED:
            return mount.has_files
        latecomers = (claim for claim in self.of_kind(ClaimKind.LATECOMER) if claim.host == host)
        is_late = mount.is_new or any(covers(claim, mount.volume) for claim in latecomers)
        return mount.has_files and mount.access is not Access.WRITES and not is_late

    def _owned(self, mount: Mount, owners: Sequence[Claim]) -> Obstacle:
        return Obstacle(Cause.LOST if owners[0] in self.lost else Cause.ELSEWHERE, mount, owners)


def scratch_keys(containers: Iterable[LocalContainer]) -> set[str]:
    """The volumes that these containers write to, without keeping data in them."""
    keys: dict[Access, set[str]] = {access: set() for access in Access}
    for container in containers:
        for mount in container.mounts:
            keys[mount.access].add(mount.volume.key)
    return keys[Access.SCRATCH] - keys[Access.WRITES] - {""}


def _importance(mount: Mount) -> tuple[bool, bool, bool]:
    """Users copy directories with settings to each host, so a refusal should name another mount."""
    return mount.access is not Access.WRITES, mount.volume.storage is not Storage.NAMED, mount.has_files


def _displaces(better: Claim, claim: Claim) -> bool:
    """Whether one claim takes from another what both cover. What an earlier release has let run side by side
    stays so until a user's command."""
    if better.host == claim.host or rank(better) < rank(claim) or not volumes_of(better):
        return False
    is_same_subject = better.subject == claim.subject
    if better.generation > claim.generation and (
        is_same_subject or (better.generation > FIRST and not is_from_before(better))
    ):
        return True
    if better.is_shared or claim.is_shared:
        return False
    return is_same_subject or not (is_from_before(better) or is_from_before(claim))
