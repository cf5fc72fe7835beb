"""Decides what remains of a host's claims when the host leaves the cluster or is removed.

Its data is then *lost*, not free: no other host may start the service with an empty volume. But gossip erases
all entries of a departed host. So each remaining host copies the claims that still matter into LOST and ENDED
statements of its own, and ``claim_plan`` removes the duplicates later.
"""

from collections.abc import Sequence, Set

from msgspec import structs

from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import ending, statement, volumes_of
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.record import Claim, ClaimKind, ContainerRecord, HostRecord

_STATEMENTS = ClaimKind.LOST, ClaimKind.ENDED
_ON_VOLUMES = ClaimKind.DATA, ClaimKind.UNCLAIMED, ClaimKind.LATECOMER, ClaimKind.OUTDATED


def after_departure(
    departed: HostRecord,
    claims: Sequence[Claim],
    containers: Sequence[ContainerRecord],
    members: Set[PeerName],
) -> list[Claim]:
    """The statements that this host must make about one project. The arguments are the project's state from
    before the departure, so they still include the departed host."""
    host, owners = departed.host, DataOwners(claims, members)
    kept = [claim for claim in claims if claim.host == host and claim.kind in _STATEMENTS]
    standing = [claim for claim in owners.standing if claim.host == host and volumes_of(claim)]
    # A host that returns has the lowest generation, so its rank no longer shows what it had won or lost. The
    # losing claims on both sides are therefore ended now.
    kept += [ending(claim) for claim in owners.beaten if claim.host == host]
    kept += [
        ending(other) for claim in standing for other in owners.overruled_by(claim) if other in owners.beaten
    ]
    # A host that leaves deletes its state, and may join again with its outdated copies. So keep their marks.
    unmarked = (claim for claim in owners.beaten if claim.host == host)
    marks = [structs.replace(claim, kind=ClaimKind.OUTDATED, subject=claim.service) for claim in unmarked]
    kept += [statement(ClaimKind.LOST, mark, departed.name) for mark in (*marks, *owners.outdated(host))]
    if is_elsewhere(host, claims, containers):
        kept += [statement(ClaimKind.LOST, claim, departed.name) for claim in standing]
    return kept


def is_elsewhere(host: PeerName, claims: Sequence[Claim], containers: Sequence[ContainerRecord]) -> bool:
    """Whether a project has volumes or containers on any other host."""
    has_volumes = any(claim.host != host and claim.kind in _ON_VOLUMES for claim in claims)
    return has_volumes or any(container.host != host for container in containers)
