"""Checks which containers this release would refuse, because their data is on another host too.

0.16 claims only a service that writes to a volume. This release also claims the volume against all other
containers, data stores without a volume, and Kamal's accessories. Containers that exist keep running, except
on an ephemeral host, but they may not return after their removal.
"""

import asyncio
from collections.abc import Iterator, Sequence

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, Runtime, with_data_of
from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.errors import UserError
from tulle.features.claims.subjects import local_container, mount_of, project_of
from tulle.host.containers.local_data import DataMount
from tulle.resources.containers.claims import volumes_of
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.observations import Access, LocalContainer
from tulle.resources.containers.record import Claim, ClaimKind, ContainerRecord
from tulle.resources.labels import REPLICATED, Labels
from tulle.runtimes.docker.inventory import with_mounts
from tulle.runtimes.podman import inventory as podman
from tulle.runtimes.podman import storage
from tulle.runtimes.podman.database import READ_ERRORS, Database
from tulle.text import some_of

_REMEDY = (
    "run the containers with that data on one host, or give those that write to it the label"
    f" {REPLICATED}=true if each host has its own data"
)


def data_on_several_hosts(host: RunningHost) -> Iterator[Finding]:
    """Finds the containers that mount another host's claimed volume, or duplicate an unclaimed data store."""
    # Ephemeral hosts make no claims, so their containers block no other host.
    elsewhere = [each for each in host.channel.all() if each.host not in {host.id, *host.ephemeral}]
    for container in _with_mounts(host, _shared_with_other_hosts(host, elsewhere)):
        local = local_container(container)
        if reason := _conflict(host, container, local, elsewhere):
            is_cut_off = host.id in host.ephemeral
            effect = "be cut off" if is_cut_off else "keep running, but be refused here after its removal"
            yield Finding(f"{container.shown} would {effect}, because {reason}", _REMEDY)


def _conflict(
    host: RunningHost, container: ContainerInfo, local: LocalContainer, elsewhere: Sequence[ContainerRecord]
) -> str:
    """Which other host has the container's data; "" if none has, or if the upgrade changes nothing for it."""
    claims = host.channel.claims(ClaimKind.DATA, project_of(container))
    owners = DataOwners((_with_paths(host, claim, container) for claim in claims), host.channel.peers)
    if local.is_replicated or owners.is_owner(host.id, local.service):
        return ""
    for obstacle in owners.foreign_mounts(host.id, local):
        claim, owner = obstacle.claims[0], host.name_of(obstacle.claims[0].host)
        if claim.service == local.service:
            is_refused_already = claim.subject == local.subject and host.id not in host.ephemeral
            return "" if is_refused_already else f"the data of its service is on {owner}"
        if obstacle.mount.access is not Access.SCRATCH:  # 0.16 claims logs too, but these claims end
            return f"{claim.service} on {owner} writes to {obstacle.mount.volume.shown}"
    twins = {host.name_of(record.host) for record in elsewhere if _is_same_service(container, record)}
    if twins and local.written and not local.is_one_off:
        return f"it has data, and its service is also on {some_of(sorted(twins))}"
    return ""


def _is_same_service(container: ContainerInfo, record: ContainerRecord) -> bool:
    """Without a project, the container may be an accessory, whose service is its name."""
    labels = container.labels
    if not labels.project:
        return not record.project and record.name == container.name
    return (record.project, record.service) == (labels.project, labels.service) and not record.is_one_off


def _with_paths(host: RunningHost, claim: Claim, container: ContainerInfo) -> Claim:
    """A claim of 0.16 with the paths of its directories inside the project, as its host will write it."""
    if claim.volumes is not None:
        return claim
    records = host.channel.of_project(claim.project)
    writers = (each for each in records if (each.host, each.service) == (claim.host, claim.service))
    directory = next((each.directory for each in writers), container.labels.directory)
    mounts = (mount_of(DataMount(each.path), Access.READS, "", directory) for each in claim.locations)
    directories = (mount.volume for mount in mounts if mount.volume.path)
    return structs.replace(claim, volumes=(*volumes_of(claim), *directories), is_upgraded=True)


def _shared_with_other_hosts(host: RunningHost, elsewhere: Sequence[ContainerRecord]) -> list[ContainerInfo]:
    """The containers on tulle networks whose project, or else whose name, another host has too."""
    projects = {claim.project for claim in host.channel.claims(ClaimKind.DATA) if claim.host != host.id}
    projects |= {record.project for record in elsewhere if record.project}
    names = {record.name for record in elsewhere if not record.project} - {""}
    return [
        container
        for container in host.containers.values()
        if host.channel.get(host.id, container.network_of or container.id) is not None
        and (container.labels.project in projects or container.name in names)
    ]


def _with_mounts(host: RunningHost, stored: Sequence[ContainerInfo]) -> list[ContainerInfo]:
    """The containers to which claims apply, read from their engines: 0.16 stores only the mounts
    that a Compose service writes to."""
    of_docker = [each for each in stored if each.runtime is Runtime.DOCKER]
    of_podman = [each for each in stored if each.runtime is Runtime.PODMAN]
    read = [*(asyncio.run(_from_docker(host, of_docker)) if of_docker else ()), *map(_from_podman, of_podman)]
    return [container for container in read if container.may_have_data]


async def _from_docker(host: RunningHost, stored: Sequence[ContainerInfo]) -> list[ContainerInfo]:
    docker, read = host.docker(), []
    try:
        for container in stored:
            if (found := await docker.find(container.id)) is not None:
                kamal_service = Labels.of(found.config.labels or {}, ()).kamal_service
                labels = structs.replace(container.labels, kamal_service=kamal_service)
                read.append(await with_mounts(docker, structs.replace(container, labels=labels), found))
    finally:
        await docker.close()
    return read


def _from_podman(container: ContainerInfo) -> ContainerInfo:
    try:
        for database in map(Database, (storage.configured(), *storage.in_use())):
            if (config := database.config(container.id)) is not None:
                return with_data_of(container, podman.describe(database, config))
    except READ_ERRORS as error:
        raise UserError(f"Podman's files cannot be read: {error}") from None
    return container
