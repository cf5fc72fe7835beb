"""Narrows down which container is requesting an address from the IPAM driver, by listing the Docker
containers whose root file system is mounted: all that run or are starting, and rarely others.

Docker mounts it before it requests an address, and removes the mount point when the container has stopped
(``containerStart`` in moby 28's daemon/start.go, and ``Put`` of its overlay2 driver). These paths are
private, but only engines before version 29 need this.
"""

import logging
import os
from contextlib import suppress

from tulle.runtimes.docker.client import Info

log = logging.getLogger(__name__)

_MOUNTS = "image/overlay2/layerdb/mounts"


def mounted_containers(engine: Info) -> set[str]:
    """Their IDs; empty if they are unknown, as with other storage drivers. Blocking."""
    try:
        if engine.has_containerd_images:
            return set(os.listdir(f"{engine.docker_root_dir}/rootfs/{engine.driver}"))
        if engine.driver == "overlay2":
            return _of_overlay2(engine.docker_root_dir)
    except (OSError, ValueError) as error:
        log.debug("Docker's mounted containers are not known: %s", error)
    return set()


def layer_directory(data_root: str, container_id: str) -> str:
    """The directory of a container's own layer, with the storage driver overlay2. Raises OSError."""
    with open(f"{data_root}/{_MOUNTS}/{container_id}/mount-id", "rb", 0) as file:
        return f"{data_root}/overlay2/{file.read().decode()}"


def _of_overlay2(data_root: str) -> set[str]:
    mounted = set()
    for container_id in os.listdir(f"{data_root}/{_MOUNTS}"):
        with suppress(FileNotFoundError):
            os.stat(f"{layer_directory(data_root, container_id)}/merged")
            mounted.add(container_id)
    return mounted
