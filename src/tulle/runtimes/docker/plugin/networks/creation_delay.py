"""Delays the creation of containers for the moment in which tulle replaces a new network.

A container that starts between the removal and the creation fails with "network not found", and Docker has no
hook before it looks a network up. But it reads the image's configuration to create a container
(``containerCreate`` in moby 28's daemon/create.go, through image/fs.go), and a file lease (see fcntl(2))
makes that ``open`` wait, and signals it. Leases change no file, and end with this process.

With containerd's image store, it is containerd that opens the manifest and the configuration.
"""

import asyncio
import fcntl
import logging
import os
import signal
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tulle.host.concurrency import failures
from tulle.host.system.paths import path_exists
from tulle.problems import Code
from tulle.runtimes.docker.client import SWARM_TIMEOUT, Info

log = logging.getLogger(__name__)

MAX_DELAY = SWARM_TIMEOUT
"""Seconds after which Docker continues in any case."""
MAX_FILES = 512
"""Each lease takes a file descriptor, so only the newest files get one."""
MAX_SIZE = 128 * 1024
"""Bytes. containerd stores layers beside the manifests and configurations, and most layers are larger."""

CONTAINERD_CONFIG, _CONTAINERD_ROOT = Path("/etc/containerd/config.toml"), "/var/lib/containerd"
CONTAINERD_SOCKET = Path("/run/containerd/containerd.sock")
_BLOBS = "io.containerd.content.v1.content/blobs/sha256"


class CreationDelay:
    """A file can have only one write lease, so concurrent replacements share the leases."""

    def __init__(self) -> None:
        self._leases, self._users = ExitStack(), 0
        self._is_awaited = asyncio.Event()  # Docker waits for a leased file

    @contextmanager
    def hold(self, engine: Info) -> Iterator[None]:
        """In the block, Docker's creation of containers waits, for ``MAX_DELAY`` at most."""
        if not self._users:
            self._lease(engine)
        self._users += 1
        limit = asyncio.get_running_loop().call_later(MAX_DELAY, self._leases.close)
        try:
            yield
        finally:
            limit.cancel()
            self._users -= 1
            if not self._users:
                self._leases.close()

    async def wait_for_container(self, timeout: float) -> None:
        """Inside ``hold``: return when Docker is about to create a container, or after the timeout."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._is_awaited.wait(), timeout)

    def _lease(self, engine: Info) -> None:
        failures.resolved("file leases")
        self._is_awaited.clear()
        asyncio.get_running_loop().add_signal_handler(signal.SIGURG, self._is_awaited.set)
        for path in _image_files(engine):
            try:
                descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
                self._leases.callback(os.close, descriptor)
                fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # by default, SIGIO would be fatal
                fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            except OSError as error:
                _report(error)


def _image_files(engine: Info) -> list[Path]:
    modified: dict[Path, float] = {}
    try:
        for directory in _image_directories(engine):
            for path in directory.glob("*"):
                with suppress(FileNotFoundError):  # its image was just removed
                    if (status := path.stat()).st_size <= MAX_SIZE:
                        modified[path] = status.st_mtime
    except OSError as error:
        _report(error)
    return sorted(modified, key=modified.__getitem__)[-MAX_FILES:]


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
    if isinstance(error, BlockingIOError | FileNotFoundError):
        log.debug("Docker is reading or removing an image, whose containers are not delayed: %s", error)
        return
    effect = "the first container of a new network may fail, because Docker's image files cannot be leased"
    remedy = "start such a container again, and check the sysctl fs.leases-enable"
    failures.report("file leases", Code.DOCKER_NETWORK_REFUSED, effect, error.strerror, remedy)
