"""Decides which claims a user's command writes: ``tulle project claim`` and ``tulle project release``.

Neither needs another host. A takeover has a higher generation than all claims that its host knows, so it wins
wherever it arrives. A release is a statement that cancels the claim until the claim's host has removed it.
"""

from collections.abc import Sequence

from msgspec import structs

from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import next_generation, volumes_of, with_volumes
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.observations import LocalContainer
from tulle.resources.containers.record import Claim, ClaimKind, Volume


def takeover(
    owners: DataOwners, host: PeerName, project: str, service: str, containers: Sequence[LocalContainer]
) -> list[Claim]:
    """The claims that make a host the owner of a service; none if the service is not known to have data.

    The result has several claims if hosts know the service by different container names or host names.
    ``containers`` are the project's containers on ``host``.
    """
    previous = owners.of_service(service)
    marks = [mark for mark in owners.of_kind(ClaimKind.OUTDATED) if mark.service == service]
    local = [each for each in containers if each.service == service and each.written and not each.is_one_off]
    known = [volume for claim in previous or marks for volume in volumes_of(claim)]
    known += [mount.volume for container in local for mount in container.written]
    # The volumes may not exist here yet. Only those that this host has claimed before keep their locations.
    volumes = {volume.key: structs.replace(volume, locations=(), is_awaited=True) for volume in known}
    for claim in (*marks, *previous):
        volumes.update((each.key, each) for each in volumes_of(claim) if claim.host == host)
    if not volumes:
        return []

    def is_shared_with_third_host(volume: Volume) -> bool:
        hosts = {claim.host for claim in owners.of_volume(volume)}
        return bool(hosts) and hosts.isdisjoint({host, *(claim.host for claim in previous)})

    # A volume that only a third host owns stays there, unless the service has no other volume.
    moved = [volume for volume in volumes.values() if not is_shared_with_third_host(volume)]
    subjects = ({each.subject for each in local} | {claim.subject for claim in previous}) or {service}
    new_claims = [
        owners.endings.renewed(Claim(kind=ClaimKind.DATA, project=project, subject=subject, volumes=()))
        for subject in sorted(subjects)
    ]
    generation = next_generation([*new_claims, *owners.standing, *owners.beaten])
    # If this host has inherited its claim from its previous peer ID, the new claims keep that ID.
    inherited = max((claim.previous_host for claim in previous if claim.host == host), default=PeerName(0))
    is_job = not local and any(claim.is_job for claim in previous)
    return [
        with_volumes(
            structs.replace(new, host=host, generation=generation, previous_host=inherited, is_job=is_job),
            moved or volumes.values(),
        )
        for new in new_claims
    ]


def released_by(owners: DataOwners, service: str) -> list[Claim]:
    """The claims that a release of a service must end: the owner's, and the beaten claims that would
    otherwise win in its place."""
    own = [claim for claim in owners.standing if claim.service == service]
    return [*own, *(other for claim in own for other in owners.overruled_by(claim) if other in owners.beaten)]
