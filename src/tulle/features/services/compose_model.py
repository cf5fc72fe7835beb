"""Translates a Compose file's services, and this host's containers, into the terms of the placement.

Both become a ``ContainerInfo``, and then pass through the claims' ``local_container``. So the placement and
the claims always agree on which mounts are data.
"""

import hashlib
from collections.abc import Iterable
from pathlib import PurePath

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, Inventory, Runtime, with_data
from tulle.features.claims.subjects import local_container
from tulle.host.containers.local_data import DataMount, volume_mount
from tulle.networks.container_reference import RuntimeId
from tulle.resources.containers.compose_spec import MountSpec, PlacementBody, ServiceSpec
from tulle.resources.containers.data_stores import is_store_data
from tulle.resources.containers.placement import Service
from tulle.resources.labels import HOSTS, Labels

_SOCKET_DIRECTORIES = "/run", "/var/run"


def planned_container(spec: ServiceSpec, project: PlacementBody) -> ContainerInfo:
    """The container that Compose would create for a service, with only its labels."""
    labels = Labels(own=spec.labels, project=project.project, service=spec.name, directory=project.directory)
    return ContainerInfo(id=RuntimeId(""), runtime=Runtime.DOCKER, labels=labels)


def planned_service(spec: ServiceSpec, project: PlacementBody) -> Service:
    """A service as the Compose file defines it. It may have no container yet. Blocking."""
    local_mounts = filter(None, map(_data_mount, spec.mounts))
    container = with_data(planned_container(spec, project), local_mounts, ports=())
    # A volume for sockets is often a tmpfs, which ``local_mounts`` lacks. So add all named volumes.
    named = [
        DataMount(path="", volume=each.volume, target=each.target) for each in spec.mounts if each.volume
    ]
    service = _service(container, spec.attached_to, extra_mounts=named)
    binds = (mount for mount in spec.mounts if not mount.volume)
    # The host directories in which a database or a queue has its data.
    stores = frozenset(mount.source for mount in binds if is_store_data(spec.image, mount.target))
    return structs.replace(service, jobs=tuple(spec.jobs), store_directories=stores)


def existing_service(container: ContainerInfo, inventory: Inventory) -> Service:
    """A service as one of its containers on this host shows it."""
    owner = inventory.network_owner(container) if container.network_of else None
    return _service(container, [owner.labels.service] if owner else [], extra_mounts=())


def _service(
    container: ContainerInfo, attached_to: Iterable[str], extra_mounts: Iterable[DataMount]
) -> Service:
    """The placement's view of a container's service.

    ``attached_to``: the services whose namespaces or volumes it uses. ``extra_mounts`` may not be local data,
    but services can share Unix sockets through them.
    """
    local = local_container(container)
    mounts = [*(container.data or ()), *(container.other_mounts or ()), *extra_mounts]
    return Service(
        name=container.labels.service,
        label=container.labels.own.get(HOSTS),
        mounts=local.mounts,
        is_replicated=local.is_replicated,
        sockets=frozenset(mount.volume or mount.path for mount in mounts if _has_sockets(mount)),
        sources=frozenset(mount.volume or mount.path for mount in mounts),
        attached_to=frozenset(attached_to),
    )


def _has_sockets(mount: DataMount) -> bool:
    is_shareable = mount.is_named_volume or not mount.volume  # a named volume, or a bind mount
    return is_shareable and any(map(PurePath(mount.target).is_relative_to, _SOCKET_DIRECTORIES))


def _data_mount(spec: MountSpec) -> DataMount | None:
    """The mount as a runtime would report it; None for a volume that is not on a local disk."""
    mount = DataMount(spec.source, spec.volume, spec.target, is_read_only=spec.read_only)
    is_bind_mount = spec.source and not spec.volume
    if is_bind_mount:
        return mount
    # The volume may not exist yet. An anonymous volume has no name in the file, but is recognized by a name
    # that looks like an ID, so it gets one.
    name = spec.volume or hashlib.sha256(spec.target.encode()).hexdigest()
    path = spec.source or f"/var/lib/docker/volumes/{name}/_data"
    return volume_mount(structs.replace(mount, path=path, volume=name), spec.driver, spec.options)
