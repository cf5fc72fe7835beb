"""Summarizes the containers of Compose services, for ``placement``, ``tulle project ls`` and ``status``."""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from tulle.mesh.peername import UNKNOWN_PEER, PeerName
from tulle.resources.containers.record import Claim, ContainerRecord


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """A host. ``connected``: gossip reaches it. ``has_failed``: even its containers are unreachable."""

    id: PeerName
    name: str
    connected: bool = True
    has_failed: bool = False
    is_ephemeral: bool = False


class Replica(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container that has run for a service. Hosts exchange this type, so new fields need defaults."""

    host: PeerName = UNKNOWN_PEER
    id: str
    name: str = ""
    project: str
    service: str
    image: str = ""
    runs: bool = False
    is_ready: bool = False
    has_failed: bool = False
    """It exited with an error, and no user stopped it. Gossiped records lack this and ``has_data``."""
    has_data: bool = False


def recorded(records: Iterable[ContainerRecord]) -> list[Replica]:
    """The Compose replicas in gossiped records. Sidecars, and jobs that ran only briefly, have no record.

    Only Docker's and Podman's containers have a ``runtime``. A second copy is never ready: another host has
    the data of its service, so it has no DNS names.
    """
    return [
        Replica(
            host=record.host,
            id=record.id,
            name=record.name,
            project=record.project,
            service=record.service,
            image=record.image,
            runs=record.runs,
            is_ready=record.runs and record.not_ready is None and not record.is_second_copy,
        )
        for record in records
        if record.runtime and record.project and record.service and not record.is_one_off
    ]


class ServiceRow(msgspec.Struct, frozen=True, kw_only=True):
    """A row of ``tulle project ls``.

    ``state`` is "running", "unreachable", "failed", "stopped" or "no container". ``data`` describes the data
    that is claimed for the service, and ``owners`` are the names of the hosts that claim it.
    """

    project: str
    service: str
    hosts: list[str]
    state: str
    ready: int
    replicas: int
    images: list[str]
    data: str
    owners: list[str]


def service_rows(
    replicas: Iterable[Replica], claims: Iterable[Claim], hosts: Mapping[PeerName, Host]
) -> list[ServiceRow]:
    """One row for each service that has a container or one of these claims, sorted by project and service."""
    found: dict[tuple[str, str], tuple[list[Replica], list[Claim]]] = {}  # by project and service
    for replica in replicas:
        members, _ = found.setdefault((replica.project, replica.service), ([], []))
        members.append(replica)
    for claim in claims:
        _, owned = found.setdefault((claim.project, claim.service), ([], []))
        owned.append(claim)
    return [
        ServiceRow(
            project=project,
            service=service,
            hosts=sorted({hosts[replica.host].name for replica in members}),
            state=_state(members, hosts),
            ready=sum(replica.is_ready and not hosts[replica.host].has_failed for replica in members),
            replicas=len(members),
            images=sorted({replica.image for replica in members}),
            data=owned[0].detail if owned else "",
            owners=sorted({hosts[claim.host].name for claim in owned}),
        )
        for (project, service), (members, owned) in sorted(found.items(), key=lambda item: item[0])
    ]


def _state(replicas: Sequence[Replica], hosts: Mapping[PeerName, Host]) -> str:
    if running := [replica for replica in replicas if replica.runs]:
        return "unreachable" if all(hosts[replica.host].has_failed for replica in running) else "running"
    if any(replica.has_failed for replica in replicas):
        return "failed"
    return "stopped" if replicas else "no container"
