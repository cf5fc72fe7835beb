"""Says what a container claims: the data of its service, and the name of its project if that is generic."""

import re
from functools import lru_cache
from pathlib import PurePath
from typing import NamedTuple

from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.host.containers.local_data import DataMount
from tulle.networks.container_reference import is_engine_id
from tulle.resources.containers.record import Claim, ClaimKind
from tulle.resources.labels import REPLICATED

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


class Subject(NamedTuple):
    """What hosts compete for. ``name`` is a claim's ``subject``."""

    kind: ClaimKind
    project: str
    name: str = ""

    @classmethod
    def of(cls, claim: Claim) -> Subject:
        return cls(claim.kind, claim.project, claim.subject)

    @property
    def service(self) -> str:
        return self.name.partition(" ")[0]


def data_subject(container: ContainerInfo) -> Subject | None:
    """None unless it is a Compose service with local data that is meant to exist once.

    The members of a clustered server differ in their container name or host name, so these are part of it.
    """
    labels = container.labels
    if not container.data or labels.one_off or labels.is_on(REPLICATED):
        return None
    name = _chosen_name(labels.project, labels.service, container.name)
    parts = labels.service, name and f"name={name}", container.hostname and f"hostname={container.hostname}"
    return Subject(ClaimKind.DATA, labels.project, " ".join(filter(None, parts)))


def name_subject(container: ContainerInfo) -> Subject | None:
    """None unless the name of its project is generic."""
    labels = container.labels
    is_generic = labels.project in GENERIC_NAMES and labels.directory
    return Subject(ClaimKind.PROJECT, labels.project) if is_generic else None


def subjects_of(container: ContainerInfo) -> list[Subject]:
    return list(filter(None, (name_subject(container), data_subject(container))))


def paths_of(container: ContainerInfo, subject: Subject) -> list[str]:
    """The directories with which a container's claim ends."""
    if subject.kind is ClaimKind.PROJECT:
        return [container.labels.directory]
    return [mount.path for mount in container.data or ()]


def mount_key(service: str, mount: DataMount) -> str:
    """What identifies a mount of a project on all hosts. The path of a directory may differ between them."""
    return mount.volume or f"{service}:{mount.target}"


def mounts_by_key(container: ContainerInfo) -> dict[str, DataMount]:
    """Its local data without anonymous volumes, which no container uses again after ``down``."""
    lasting = (mount for mount in container.data or () if mount.is_named_volume or not mount.volume)
    return {mount_key(container.labels.service, mount): mount for mount in lasting}


def data_holders(container: ContainerInfo, inventory: Inventory) -> list[ContainerInfo]:
    """The containers whose data decides whether this container may serve: itself, or else its sidecars.

    Clients reach a sidecar (``network_mode: service:NAME``) by this container's names and addresses.
    """
    if data_subject(container) is not None:
        return [container]
    return list(filter(data_subject, inventory.sidecars_of(container)))


def detail_of(container: ContainerInfo, subject: Subject) -> str:
    """For messages: the project's directory, or the mounts."""
    if subject.kind is ClaimKind.PROJECT:
        return container.labels.directory
    return " and ".join(map(describe_mount, (container.data or ())[:3]))


def describe_mount(mount: DataMount) -> str:
    if not mount.volume:
        return f"the directory {mount.path}"
    return f"the volume at {mount.target}" if is_engine_id(mount.volume) else f"the volume {mount.volume}"


def is_named_after_directory(container: ContainerInfo) -> bool:
    """Compose drops the characters of a directory's name that a project's name cannot have."""
    name = re.sub(r"[^a-z0-9_-]", "", PurePath(container.labels.directory).name.lower())
    return name.lstrip("_-") == container.labels.project


@lru_cache(maxsize=4096)  # each start of a container asks about all unconnected ones
def _chosen_name(project: str, service: str, container_name: str) -> str:
    """The ``container_name`` of a service; "" if Compose has called it PROJECT-SERVICE-NUMBER."""
    name = _DURING_UPDATE.sub("", container_name)
    stem = name.rstrip("0123456789").lower()
    return "" if stem in (f"{project}-{service}-".lower(), f"{project}_{service}_".lower()) else name
