"""Decides what remains of a host's claims when it leaves the cluster: its data is lost, not free.

The entries of a departed host are erased. So each remaining host keeps the claims that still matter as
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
    """The claims that this host takes on for one project. The arguments still include the departed host."""
    host, owners = departed.host, DataOwners(claims, members)
    kept = [claim for claim in claims if claim.host == host and claim.kind in _STATEMENTS]
    standing = [claim for claim in owners.standing if claim.host == host and volumes_of(claim)]
    # A host that returns has the lowest generation, so the ranks cannot keep these decisions.
    kept += [ending(claim) for claim in owners.beaten if claim.host == host]
    kept += [
        ending(other) for claim in standing for other in owners.overruled_by(claim) if other in owners.beaten
    ]
    # A host that leaves deletes its state, and may join again with its outdated copies.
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
