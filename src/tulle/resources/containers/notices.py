"""Decides what a host tells others about files that it has without a claim.

Such files belong to a project that runs on a bridge, that was down when tulle arrived, or whose backup a user
has just restored. The host gossips a *notice* about them, which is a claim of the kind UNCLAIMED. A notice
owns nothing, but keeps other hosts from starting first with an empty copy.

A volume that Compose creates while another host already has that data is a *latecomer* instead. It usually
has just the files that the engine has copied from the image, so it must not stop the host with the real data.
"""

from collections.abc import Iterable

from msgspec import structs

from tulle.resources.containers.claims import covers, volumes_of, with_volumes
from tulle.resources.containers.data_owners import DataOwners, scratch_keys
from tulle.resources.containers.observations import Access, Mount, Observations
from tulle.resources.containers.record import Claim, ClaimKind, Storage, Volume

NOTICE_KINDS = ClaimKind.UNCLAIMED, ClaimKind.LATECOMER


def notices(owners: DataOwners, seen: Observations, left_over: Iterable[Volume]) -> list[Claim]:
    """This host's notices and latecomers. ``left_over``: the directories of claims that have just ended.

    Each is about one volume, and its ``subject`` is that volume's ``key``.
    """
    own = [claim for claim in owners.claims if claim.host == seen.host]
    before = {claim.subject: claim for claim in own if claim.kind in NOTICE_KINDS}
    # The candidates: the directories of earlier notices and ended claims, and the project's present mounts.
    remembered = [*left_over, *(volume for claim in before.values() for volume in volumes_of(claim))]
    mounts = [
        Mount(volume=volume, source=volume.locations[0].path) for volume in remembered if volume.locations
    ]
    mounts += [*seen.volumes, *(mount for container in seen.containers for mount in container.written)]
    in_use = {mount.volume.key for each in seen.containers if each.runs for mount in each.written}
    just_created = {mount.volume.key for mount in mounts if mount.is_new}
    # Each host may have its own files in these volumes, such as logs and caches.
    scratch = scratch_keys(seen.containers) | {
        mount.volume.key for mount in seen.volumes if mount.access is Access.SCRATCH
    }
    on_data = [claim for claim in own if claim.kind in (ClaimKind.DATA, ClaimKind.OUTDATED)]
    by_key = {mount.volume.key: mount for mount in mounts}  # a present mount replaces a remembered one
    found = []
    for key, mount in by_key.items():
        is_claimed_or_outdated = any(covers(claim, mount.volume) for claim in on_data)
        ends_with_container = mount.volume.storage is Storage.CONTAINER  # such as an anonymous volume
        if key in scratch or is_claimed_or_outdated or ends_with_container:
            continue
        old, directory = before.get(key), seen.directories.get(mount.source)
        if directory is None:  # it may be on a disk that is not mounted, so its notice stays until a deletion
            if old is not None and not set(old.locations) <= seen.deleted:
                found.append(old)
        elif directory.has_files or key in in_use:
            volume = structs.replace(mount.volume, locations=(directory.location,))
            old_if_same_directory = old if old and old.locations == volume.locations else None
            kind = _kind(owners, seen, volume, old_if_same_directory, is_new=key in just_created)
            claim = Claim(host=seen.host, kind=kind, project=seen.project, subject=key, volumes=())
            found.append(with_volumes(claim, [volume]))
    return found


def _kind(
    owners: DataOwners, seen: Observations, volume: Volume, old: Claim | None, is_new: bool
) -> ClaimKind:
    """Whether a volume gets a notice or is a latecomer. ``old`` is the previous plan's claim on the same
    directory. ``is_new``: Compose has just created the volume."""
    if owners.of_volume(volume):  # a host has claimed this data
        return ClaimKind.LATECOMER
    if old is not None:
        return old.kind
    others = (notice for notice in owners.of_kind(ClaimKind.UNCLAIMED) if notice.host != seen.host)
    is_late = is_new and any(covers(notice, volume) for notice in others)
    return ClaimKind.LATECOMER if is_late else ClaimKind.UNCLAIMED
