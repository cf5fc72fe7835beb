"""Works out which services of a Compose file a second host refuses, with the daemon's own decisions.

The images are not read. So it misses the anonymous volumes that they declare, and assumes that an image with
the name of a data store exposes its port, unless it is a metrics exporter.
"""

from pathlib import PurePath

from msgspec import structs

from systems.compose_files.document import Section, as_list, as_mapping
from systems.compose_files.mounts import mounts_of
from tulle.core.containers.inventory import ContainerInfo, Runtime, with_data
from tulle.features.claims.subjects import local_container
from tulle.host.containers.local_data import DataMount
from tulle.mesh.peername import PeerName
from tulle.resources.containers.claim_plan import plan
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.observations import LocalContainer, Observations
from tulle.resources.labels import Labels

_FIRST, _SECOND = PeerName(1), PeerName(2)
_DIRECTORY = "/missing/project"


def refusals(document: Section) -> dict[str, str]:
    """For each service, the mount that stops it, or ""."""
    containers = [_container(name, service, document) for name, service in document["services"].items()]
    running = [structs.replace(each, has_run=True, runs=True) for each in containers]
    seen = Observations(host=_FIRST, project="project", members={_FIRST, _SECOND}, containers=running)
    owners = DataOwners(plan([], seen, {}, 0).claims, seen.members)
    obstacles = {each.service: owners.refusal(_SECOND, each, containers) for each in containers}
    return {
        service: obstacle.mount.volume.shown if obstacle else "" for service, obstacle in obstacles.items()
    }


def _container(name: str, service: Section, document: Section) -> LocalContainer:
    mounts = []
    for mount in mounts_of(service, document):
        volume = (mount["source"] or "0" * 64) if mount["type"] == "volume" else ""
        path = f"/missing/{volume}" if volume else str(PurePath(_DIRECTORY, mount["source"]))
        mounts.append(DataMount(path, volume, mount["target"], is_read_only=mount["read_only"]))
    labels = Labels(project="project", service=name, directory=_DIRECTORY)
    container = ContainerInfo(
        id=name, runtime=Runtime.DOCKER, image=service.get("image") or "", labels=labels
    )
    ports = () if "exporter" in container.image else range(1 << 16)
    settings = [f"{key}={value}" for key, value in as_mapping(service.get("environment")).items()]
    settings += map(str, (*as_list(service.get("entrypoint")), *as_list(service.get("command"))))
    return local_container(with_data(container, mounts, ports, settings))
