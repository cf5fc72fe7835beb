"""Says which host owns each service and volume of a project, and why another host must not run a container.

A claim on data covers a service together with the volumes that the service writes to. The claims are taken in
the order of their ``rank``, which compares their ``generation`` first: a first start in the cluster has the
generation FIRST, and a user's command makes a higher one.

A claim is *beaten* if a better claim of another host has its service, or if better claims have all its
volumes. Otherwise it *stands*, as does any claim without volumes. So one host wins a service as a whole, even
if the service shares a volume with a service on another host.

Besides these claims of the kind DATA, hosts gossip claims that only state a fact:

- UNCLAIMED, a *notice*: its host has files in a volume that no host owns.
- LATECOMER: like a notice, but another host had the volume first, so it blocks no host.
- OUTDATED, a *mark*: its host's copy of a volume has lost against another host's copy.
- LOST: preserves the claim ``about``, whose host has left the cluster. ``detail`` is that host's name.
- ENDED: cancels another host's claim. ``endings.of(claim)`` finds it.
"""

from collections.abc import Iterable, Iterator, Sequence, Set
from enum import Enum, auto
from typing import NamedTuple

from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import FIRST, Endings, covers, is_from_before, rank, volumes_of
from tulle.resources.containers.observations import Access, LocalContainer, Mount
from tulle.resources.containers.record import Claim, ClaimKind, Storage, Volume


class Cause(Enum):
    """Why a host must not use its copy of a volume."""

    ELSEWHERE = auto()
    """Another host owns the service or the volume."""
    LOST = auto()
    """The owner has left the cluster."""
    OUTDATED = auto()
    """No host owns the volume, but this host's copy has lost its claim earlier."""
    UNCLAIMED = auto()
    """No host owns the volume, but another host has files in its copy."""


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
            statement.about: statement.detail
            for statement in self.of_kind(ClaimKind.LOST)
            if statement.about is not None
            and statement.about.kind is ClaimKind.DATA
            and statement.about.host not in members
        }
        """The claims on data of hosts that have left, each with the name of its host."""
        on_data = [*self.of_kind(ClaimKind.DATA), *self.lost]
        # The claims of a previous peer ID are ignored once their host has inherited them.
        inherited = {(claim.previous_host, claim.service) for claim in on_data}
        self.standing: list[Claim] = []
        """The claims in effect, the best one first."""
        self.beaten: list[Claim] = []
        self._owned_volumes: list[tuple[Claim, list[Volume]]] = []  # the volumes that each claim has won
        # The best claim comes first, because ``kept_volumes`` compares each with those that stand so far.
        for claim in sorted(on_data, key=lambda claim: (rank(claim), claim.subject), reverse=True):
            if (claim.host, claim.service) in inherited or self.endings.of(claim):
                continue
            kept = self.kept_volumes(claim)
            if volumes_of(claim) and not kept:
                self.beaten.append(claim)
            else:
                self.standing.append(claim)
            if kept:
                self._owned_volumes.append((claim, kept))

    # -- who owns what ---------------------------------------------------------------------------------------

    def of_service(self, service: str) -> list[Claim]:
        """The claims that own a service. There are several only if an earlier release allowed that."""
        return [claim for claim in self.standing if claim.service == service and volumes_of(claim)]

    def of_volume(self, volume: Volume) -> list[Claim]:
        """The claims that own a volume. Their host may have left: see ``lost``."""
        return [claim for claim, volumes in self._owned_volumes if any(map(volume.overlaps, volumes))]

    def outdated(self, host: PeerName | None = None) -> list[Claim]:
        """The marks on copies that have lost their claim, of one host or of all hosts.

        A copy that a user has released, and that no other copy has replaced, is not outdated.
        """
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
        """The claims that lose their service or a volume to this claim, and whose hosts still gossip them."""
        return [
            other
            for other in (*self.standing, *self.beaten)
            if _displaces(claim, other)
            and (other.service == claim.service or any(covers(claim, each) for each in volumes_of(other)))
        ]

    # -- who may run what ------------------------------------------------------------------------------------

    def is_owner(self, host: PeerName, service: str) -> bool:
        """Whether a host has a standing claim on a service, which may then run there with any mounts."""
        return any((claim.host, claim.service) == (host, service) for claim in self.standing)

    def obstacle(self, host: PeerName, container: LocalContainer) -> Obstacle | None:
        """Why a container that already runs on a host must be cut off; None if it may go on."""
        if self.is_owner(host, container.service):
            return None
        return next(self.foreign_mounts(host, container), None)

    def foreign_mounts(self, host: PeerName, container: LocalContainer) -> Iterator[Obstacle]:
        """The mounts of a container whose data is not this host's, the most important one first."""
        if container.is_replicated:  # its service has separate data on each host
            return
        # The claims by which other hosts own the service. They apply to every mount that it writes to.
        rivals = [] if self.is_owner(host, container.service) else self.of_service(container.service)
        for mount in sorted(container.mounts, key=_importance):
            owners = self.of_volume(mount.volume)
            if mount.access is Access.WRITES and rivals:
                yield self._owned(mount, rivals)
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

        This is stricter than ``obstacle``: another host's unclaimed files also stop a first start.

        The owner of a service may start it even with a separate copy of another host's volume, which
        ``status`` reports. That exception does not apply to a job that has only one-off containers, such as a
        backup, because they are removed before ``status`` could report them.
        """
        is_owner = self.is_owner(host, container.service)
        same_service = (each for each in (container, *siblings) if each.service == container.service)
        if container.is_replicated or (is_owner and not all(each.is_one_off for each in same_service)):
            return None
        if (obstacle := next(self.foreign_mounts(host, container), None)) is not None:
            return obstacle
        if is_owner:  # notices only stop a first start
            return None
        notices = [notice for notice in self.of_kind(ClaimKind.UNCLAIMED) if notice.host != host]
        scratch = scratch_keys([container, *siblings]) if notices else set()
        for mount in container.mounts:
            others = [notice for notice in notices if covers(notice, mount.volume)]
            is_disputed = others and mount.volume.key not in scratch and not self.of_volume(mount.volume)
            if is_disputed and not self._may_be_first(host, mount):
                return Obstacle(Cause.UNCLAIMED, mount, others)
        return None

    def _may_be_first(self, host: PeerName, mount: Mount) -> bool:
        """Whether a first start may use a mount although another host has unclaimed files in that volume.

        It may if users have filled the mount on this host too: they copy directories with settings to each
        host, and fill read-only volumes on each. A writable named volume needs a user's decision.
        """
        if mount.volume.storage is not Storage.NAMED:
            return mount.has_files
        latecomers = (claim for claim in self.of_kind(ClaimKind.LATECOMER) if claim.host == host)
        # The files in such a volume probably come from the image, and not from a user.
        is_late = mount.is_new or any(covers(claim, mount.volume) for claim in latecomers)
        return mount.has_files and mount.access is not Access.WRITES and not is_late

    def _owned(self, mount: Mount, owners: Sequence[Claim]) -> Obstacle:
        return Obstacle(Cause.LOST if owners[0] in self.lost else Cause.ELSEWHERE, mount, owners)


def scratch_keys(containers: Iterable[LocalContainer]) -> set[str]:
    """The keys of the volumes that these containers use only for logs, caches or a replica's own data."""
    keys: dict[Access, set[str]] = {access: set() for access in Access}
    for container in containers:
        for mount in container.mounts:
            keys[mount.access].add(mount.volume.key)
    return keys[Access.SCRATCH] - keys[Access.WRITES] - {""}  # "": a mount without a key


def _importance(mount: Mount) -> tuple[bool, bool, bool]:
    """The order in which a refusal prefers mounts: writable, named and empty ones first. A directory with
    files is probably just the settings that users copy to each host."""
    return mount.access is not Access.WRITES, mount.volume.storage is not Storage.NAMED, mount.has_files


def _displaces(better: Claim, claim: Claim) -> bool:
    """Whether ``better`` takes from ``claim`` the service or the volumes that both cover.

    Normally, the higher rank does. But the release 0.16 allowed two kinds of claims side by side:

    - ``is_shared``: the claims of a service that ran on several hosts.
    - ``is_from_before``: any claim made under the rules of 0.16. It could have the same volume as a claim
      with another *subject*, which is the service together with the ``container_name`` and ``hostname``.

    Only a higher generation ends that, and only if it has the same subject or comes from a user's command.
    """
    if better.host == claim.host or rank(better) < rank(claim) or not volumes_of(better):
        return False
    is_same_subject = better.subject == claim.subject
    is_users_decision = better.generation > FIRST and not is_from_before(better)
    if better.generation > claim.generation and (is_same_subject or is_users_decision):
        return True
    if better.is_shared or claim.is_shared:
        return False
    return is_same_subject or not (is_from_before(better) or is_from_before(claim))
