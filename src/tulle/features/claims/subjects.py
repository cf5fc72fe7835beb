"""Translates a container of the inventory into the input of the claims: its project, its service, and volumes
that every host identifies in the same way.

The inventory divides a container's mounts into ``data``, which it writes, and ``other_mounts``, which it only
reads or uses for logs and caches. A *data store* is a database or a queue. An *accessory* is a supporting
container, such as a database, that the deployment tool Kamal runs.
"""

import re
from functools import lru_cache
from pathlib import PurePath

from tulle.core.containers.inventory import ContainerInfo
from tulle.host.containers.local_data import DataMount
from tulle.resources.containers.observations import Access, LocalContainer, Mount
from tulle.resources.containers.record import Storage, Volume
from tulle.resources.labels import REPLICATED

KAMAL = "kamal"
"""The project of Kamal's accessories. Each is a service with the name of its container."""
GENERIC_NAMES = frozenset(
    {
        *("app", "application", "apps", "code", "current", "project", "repo", "server", "source", "src"),
        *("compose", "container", "containers", "docker", "docker-compose", "podman", "services", "stack"),
        *("config", "deploy", "deployment", "devops", "infra", "infrastructure", "ops"),
        *("dev", "main", "master", "prod", "production", "staging", "test"),
        *("backend", "frontend", "html", "opt", "root", "srv", "tmp", "web", "www"),
    }
)
"""Directory names that say nothing about the project in them. Compose names a project after its directory."""
_DURING_UPDATE = re.compile(r"\A[0-9a-f]{12}_")
"""Compose puts this before a container's name while it replaces the container."""


def project_of(container: ContainerInfo) -> str:
    """The project under which a container's data is claimed; "" if claims do not apply to the container."""
    return KAMAL if container.is_accessory else container.labels.project


def has_generic_name(container: ContainerInfo) -> bool:
    return container.labels.project in GENERIC_NAMES and bool(container.labels.directory)


def local_container(container: ContainerInfo) -> LocalContainer:
    """A container as its runtime has described it. ``observer`` adds what has happened since."""
    labels, subject = container.labels, _subject_of(container)
    service, is_replicated = subject.partition(" ")[0], bool(labels.is_on(REPLICATED))
    # Each host has separate data for a replicated service, so that data is treated like a cache.
    data_access = Access.SCRATCH if is_replicated else Access.WRITES
    mounts = [mount_of(mount, data_access, service, labels.directory) for mount in container.data or ()]
    if container.is_data_store and not mounts:  # it has data even without a volume
        inside = Volume(storage=Storage.CONTAINER, key=f"{service}:", shown="inside its container")
        mounts.append(Mount(volume=inside, access=data_access))
    for mount in container.other_mounts or ():
        access = Access.READS if mount.is_read_only else Access.SCRATCH
        mounts.append(mount_of(mount, access, service, labels.directory))
    if labels.one_off:
        # `compose run redis redis-cli` is a client, and its anonymous volumes are new and empty.
        mounts = [mount for mount in mounts if mount.volume.storage is not Storage.CONTAINER]
    # With neither a key nor a path, a volume cannot be recognized on other hosts.
    identifiable = tuple(mount for mount in mounts if mount.volume.key or mount.volume.path)
    inventory_mounts = *(container.data or ()), *(container.other_mounts or ())
    anonymous = (mount for mount in inventory_mounts if mount.volume and not mount.is_named_volume)
    return LocalContainer(
        id=container.id,
        subject=subject,
        mounts=identifiable,
        anonymous_sources=frozenset(mount.path for mount in anonymous),
        directory=labels.directory if has_generic_name(container) else "",
        is_one_off=labels.one_off,
        is_replicated=is_replicated,
        has_run=container.has_run,
    )


def mount_of(mount: DataMount, access: Access, service: str = "", project_directory: str = "") -> Mount:
    """A mount with the identity that its data has on all hosts.

    A named volume is identified by its name, and a directory inside the project by its relative path. Other
    paths and the names of anonymous volumes differ between hosts, so these are identified as SERVICE:TARGET,
    where TARGET is the path in the container. Only a mount with the access WRITES gets such a key.
    """
    key = f"{service}:{mount.target}" if access is Access.WRITES else ""
    path = PurePath(mount.path)
    if mount.is_named_volume:
        volume = Volume(storage=Storage.NAMED, key=mount.volume, shown=f"the volume {mount.volume}")
    elif mount.volume:  # an anonymous volume, whose name is an ID
        volume = Volume(storage=Storage.CONTAINER, key=key, shown=f"the volume at {mount.target}")
    else:  # a bind mount
        is_inside = project_directory not in ("", "/") and path.is_relative_to(project_directory)
        volume = Volume(
            storage=Storage.DIRECTORY,
            key=key,
            path=str(path.relative_to(project_directory)) if is_inside else "",
            shown=f"the directory {mount.path}",
        )
    return Mount(volume=volume, source=mount.path, access=access, has_files=not mount.is_empty)


def _subject_of(container: ContainerInfo) -> str:
    """The subject of a container's claim, such as "db name=postgres hostname=db". Only the service matters
    here, but hosts with 0.16 compare the whole text."""
    labels = container.labels
    if container.is_accessory or labels.one_off:
        return labels.service or container.name
    name = _chosen_name(labels.project, labels.service, container.name)
    parts = labels.service, name and f"name={name}", container.hostname and f"hostname={container.hostname}"
    return " ".join(filter(None, parts))


def is_named_after_directory(container: ContainerInfo) -> bool:
    """Whether the project has Compose's default name: its directory's name without invalid characters."""
    name = re.sub(r"[^a-z0-9_-]", "", PurePath(container.labels.directory).name.lower())
    return name.lstrip("_-") == container.labels.project


@lru_cache(maxsize=4096)  # each start of a container asks about all unconnected ones
def _chosen_name(project: str, service: str, container_name: str) -> str:
    """The ``container_name`` of a service; "" if Compose has called it PROJECT-SERVICE-NUMBER."""
    name = _DURING_UPDATE.sub("", container_name)
    stem = name.rstrip("0123456789").lower()
    return "" if stem in (f"{project}-{service}-".lower(), f"{project}_{service}_".lower()) else name
