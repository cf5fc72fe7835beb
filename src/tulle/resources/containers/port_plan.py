"""Decides one host's claims on published ports for one project, as a part of ``claim_plan``.

A claim begins when a backend runs here, and its project either owns the port already or is first in the
port's queue (``resources/port_queue.py``). It ends ``KEPT_SECONDS`` after the host's last container with that
port was removed. A claim that has lost to another project ends immediately, except after ``tulle project
claim``. In such a handover, the previous project keeps its claim and serves until the new owner has a ready
backend.

Rival claims rank by ``generation``, and then by ``tenure``, which grows while a claim is in use (``aged``). A
first claim has the generation ``FIRST``, and a user's command gives a higher one. ``owners.owner`` returns
the winning claim on a port, not a host. Another host can cancel a claim with a statement that it has ended
(``owners.endings``). The module ``claims`` has the details.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec
from msgspec import structs

from tulle.resources.containers.claims import FIRST, KEPT_SECONDS, IsDue, aged
from tulle.resources.containers.dns_records import project_label
from tulle.resources.containers.port_owners import PortOwners, new_claim, port_in
from tulle.resources.containers.record import Claim
from tulle.resources.port_forms import Port
from tulle.resources.port_queue import InQueue, first_project

KEPT_WITHOUT_PROJECT = 30.0
"""Replaces ``KEPT_SECONDS`` for containers without a project. It is longer than a restart that recreates a
container, as Podman's Quadlet does."""


class PortUse(msgspec.Struct, frozen=True, kw_only=True):
    """The published ports of one project on one host. ``owners`` has the claims of all projects."""

    owners: PortOwners = PortOwners(())
    requested: Sequence[Port] = ()
    """The ports in the labels of the project's containers, running or not."""
    served: Sequence[Port] = ()
    """The ports of its running backends."""
    queues: Mapping[Port, Sequence[InQueue] | None] = {}
    """The queues of the served ports without an owner, and of the claimed ports that another project has won.
    A queue is None while a new daemon has not heard from the other hosts."""


def port_claims(project: str, own: Iterable[Claim], use: PortUse, is_due: IsDue) -> list[Claim]:
    """The claims on ports that this host should have for a project. ``own`` are its present ones.

    ``is_due(key, seconds)`` is a timer: it is true once successive plans have asked about ``key`` that long.
    """
    owners = use.owners
    claims: dict[str, Claim] = {}  # by ``subject``, the port as text
    for claim in own:  # keep or end the present claims
        if (port := port_in(claim.subject)) is None or owners.endings.of(claim):
            continue  # invalid or cancelled
        kept_seconds = KEPT_SECONDS if project else KEPT_WITHOUT_PROJECT
        owner = owners.owner(port) or claim
        is_requested = any(map(port.overlaps, use.requested))
        if not is_requested and is_due(("unused", claim.key), kept_seconds):
            continue
        if owner.project == project:
            claims[claim.subject] = aged(_with_rank(claim, owner), is_due, is_in_use=True, has_contact=True)
        elif owner.generation > claim.generation >= FIRST and not _is_ready(owner, use.queues.get(port)):
            claims[claim.subject] = claim  # a user's command has beaten it, and the handover is in progress
    for port in use.served:  # add the missing claims
        new = owners.endings.renewed(new_claim(port, project))  # with a generation above all ended claims
        winner = owners.owner(port)
        queue = use.queues.get(port)
        if winner is not None and winner.project == project:
            claims.setdefault(new.subject, _with_rank(new, winner))
        elif winner is None and queue is not None and first_project(queue) == project_label(project):
            claims.setdefault(new.subject, new)
    return list(claims.values())


def _is_ready(owner: Claim, queue: Sequence[InQueue] | None) -> bool:
    """Whether the project that has won a port has a ready backend in the port's queue."""
    return any(entry.is_ready and entry.project == project_label(owner.project) for entry in queue or ())


def _with_rank(claim: Claim, owner: Claim) -> Claim:
    """The claim with the rank of its project's best claim. So the project keeps that rank when the host with
    the best claim gives the port up."""
    return structs.replace(claim, generation=owner.generation, tenure=owner.tenure)
