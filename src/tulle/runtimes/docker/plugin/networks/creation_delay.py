"""Delays the creation of containers for the moment in which tulle replaces a new network.

A container that starts between the removal and the creation fails with "network not found", and Docker has no
hook before it looks a network up. But it reads the image's configuration to create a container
(``containerCreate`` in moby 28's daemon/create.go, through image/fs.go), and a file lease makes that
``open`` wait.

With containerd's image store, it is containerd that opens the manifest and the configuration.
"""

import asyncio
import os
import tomllib
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

from tulle.host.concurrency import failures
from tulle.host.concurrency.waiting import wait_until
from tulle.host.sockets.client_limit import file_limit
from tulle.host.system import file_leases
from tulle.host.system.paths import path_exists
from tulle.problems import Code
from tulle.runtimes.docker.client import SWARM_TIMEOUT, Info

MAX_DELAY = SWARM_TIMEOUT
"""Seconds after which Docker continues in any case."""
FILE_SHARE = 8
"""Each lease takes a file descriptor. Leases may use 1/8 of the process's limit, so old files may get
none."""
READ_TIME = 0.2
"""Seconds to wait for a file that Docker is reading, which cannot be leased meanwhile."""
PAUSE = 0.005
"""Seconds between two attempts to lease it."""
MAX_SIZE = 128 * 1024
"""Larger files are not leased: containerd stores layers beside the manifests and configurations, and most
layers are larger."""

CONTAINERD_CONFIG, _CONTAINERD_ROOT = Path("/etc/containerd/config.toml"), "/var/lib/containerd"
CONTAINERD_SOCKET = Path("/run/containerd/containerd.sock")
_BLOBS = "io.containerd.content.v1.content/blobs/sha256"


@asynccontextmanager
async def delayed_containers(engine: Info) -> AsyncIterator[bool]:
    """Make Docker's creation of containers wait until the block ends, for ``MAX_DELAY`` at most.

    Yields True if the files of all images are leased, and False if some creations may not wait.
    """
    failures.resolved("file leases")
    with ExitStack() as leases:
        try:
            is_complete = await _lease_all(_image_files(engine), leases)
        except OSError as error:
            _report(error)
            is_complete = False
        time_limit = asyncio.get_running_loop().call_later(MAX_DELAY, leases.close)
        leases.callback(time_limit.cancel)
        yield is_complete


async def _lease_all(paths: list[Path], leases: ExitStack) -> bool:
    """Lease the newest files, up to the limit. Returns whether there were files, and all of them are
    leased."""
    limit = file_limit() // FILE_SHARE
    remaining = set(paths[-limit:])

    def lease_remaining() -> bool:
        for path in list(remaining):
            with suppress(BlockingIOError):  # Docker has it open, so it remains for the next attempt
                with suppress(FileNotFoundError):  # its image was just removed
                    leases.callback(os.close, file_leases.lease(path))
                remaining.remove(path)
        return not remaining

    covers_all_images = 0 < len(paths) <= limit
    return await wait_until(lease_remaining, READ_TIME, PAUSE) and covers_all_images


def _image_files(engine: Info) -> list[Path]:
    """The files that may be an image's manifest or configuration, the oldest first."""
    modified: dict[Path, float] = {}
    for directory in _image_directories(engine):
        for path in directory.glob("*"):
            with suppress(FileNotFoundError):
                if (status := path.stat()).st_size <= MAX_SIZE:
                    modified[path] = status.st_mtime
    return sorted(modified, key=modified.__getitem__)


def _image_directories(engine: Info) -> list[Path]:
    """Docker uses the system's containerd if its socket exists, and otherwise starts its own."""
    data_root = Path(engine.docker_root_dir)
    if not engine.has_containerd_images:
        return list(data_root.glob("image/*/imagedb/content/sha256"))
    if path_exists(CONTAINERD_SOCKET):
        return [Path(_containerd_root(), _BLOBS)]
    return [data_root / "containerd/daemon" / _BLOBS]


def _containerd_root() -> str:
    try:
        return str(tomllib.loads(CONTAINERD_CONFIG.read_text()).get("root") or _CONTAINERD_ROOT)
    except FileNotFoundError, ValueError:  # an invalid file is not in effect
        return _CONTAINERD_ROOT


def _report(error: OSError) -> None:
    effect = "the first container of a new network may fail, because Docker's image files cannot be leased"
    remedy = "start such a container again, and check the sysctl fs.leases-enable"
    failures.report("file leases", Code.DOCKER_NETWORK_REFUSED, effect, error.strerror, remedy)
