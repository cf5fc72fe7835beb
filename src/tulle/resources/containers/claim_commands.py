"""Decides which claims a user's command writes: ``tulle project claim`` and ``tulle project release``.

Neither needs another host. A takeover has a higher generation than all claims that its host knows, so it wins
wherever it arrives. A release is a statement that cancels the claim until the claim's host has removed it.

Of the rival claims on data, ``owners.standing`` are in effect, and ``owners.beaten`` have lost to a better
claim. An OUTDATED claim owns nothing: it marks a host's copy that has lost against another host's copy.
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

    There is one claim for each *subject*: the service with its ``container_name`` and ``hostname``, which may
    differ between hosts. ``containers`` are the project's containers on ``host``.
    """
    previous = owners.of_service(service)  # the claims that own it until now
    outdated = [claim for claim in owners.of_kind(ClaimKind.OUTDATED) if claim.service == service]
    # The service's containers here that have data, in their ``written`` mounts.
    local = [each for each in containers if each.service == service and each.written and not each.is_one_off]
    known = [volume for claim in previous or outdated for volume in volumes_of(claim)]
    known += [mount.volume for container in local for mount in container.written]
    # The volumes may not exist here yet, so they are *awaited* until a container uses them, and have no known
    # location. Only the volumes that this host has claimed before stay as they are.
    volumes = {volume.key: structs.replace(volume, locations=(), is_awaited=True) for volume in known}
    for claim in (*outdated, *previous):
        volumes.update((each.key, each) for each in volumes_of(claim) if claim.host == host)
    if not volumes:
        return []

    def is_shared_with_third_host(volume: Volume) -> bool:
        hosts = {claim.host for claim in owners.of_volume(volume)}
        return bool(hosts) and hosts.isdisjoint({host, *(claim.host for claim in previous)})

    # A volume that only a third host owns stays there, unless the service has no other volume.
    moved = [volume for volume in volumes.values() if not is_shared_with_third_host(volume)]
    subjects = ({each.subject for each in local} | {claim.subject for claim in previous}) or {service}
    # ``renewed`` raises the generation above the released claims, so that no old release ends the new claim.
    new_claims = [
        owners.endings.renewed(Claim(kind=ClaimKind.DATA, project=project, subject=subject, volumes=()))
        for subject in sorted(subjects)
    ]
    generation = next_generation([*new_claims, *owners.standing, *owners.beaten])
    # If this host has inherited its claim from its previous peer ID, the new claims keep that ID.
    inherited = max((claim.previous_host for claim in previous if claim.host == host), default=PeerName(0))
    # A job has had only one-off containers. With a ``local`` container, the service is no longer a job.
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
    in_effect = [claim for claim in owners.standing if claim.service == service]
    losers = [loser for claim in in_effect for loser in owners.overruled_by(claim) if loser in owners.beaten]
    return [*in_effect, *losers]
