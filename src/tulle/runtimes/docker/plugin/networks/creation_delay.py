"""Delays the creation of containers for the moment in which tulle replaces a new network.

A container that starts between the removal and the creation fails with "network not found", and Docker has no
hook before it looks a network up. But it reads the image's configuration to create a container, and a file
lease (see fcntl(2)) makes that ``open`` wait. Leases change no file, and end with this process.

Engines with containerd's image store have no such files. From version 28 on, they look networks up only after
they have created the container's process, which takes longer than the replacement.
"""

import asyncio
import fcntl
import logging
import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tulle.host.concurrency import failures
from tulle.problems import Code
from tulle.runtimes.docker.client import SWARM_TIMEOUT

log = logging.getLogger(__name__)

MAX_DELAY = SWARM_TIMEOUT
"""Seconds after which Docker continues in any case."""
MAX_IMAGES = 256
"""Each lease takes a file descriptor, so only the newest images get one."""


@contextmanager
def delayed_containers(data_root: Path) -> Iterator[None]:
    failures.cured("file leases")
    with ExitStack() as leases:
        for path in _image_configurations(data_root):
            try:
                descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
                leases.callback(os.close, descriptor)
                fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # ignored, whereas SIGIO is fatal
                fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            except OSError as error:
                _report(error)
        leases.callback(asyncio.get_running_loop().call_later(MAX_DELAY, leases.close).cancel)
        yield


def _image_configurations(data_root: Path) -> list[Path]:
    try:
        return sorted(data_root.glob("image/*/imagedb/content/sha256/*"), key=os.path.getmtime)[-MAX_IMAGES:]
    except OSError as error:
        _report(error)
        return []


def _report(error: OSError) -> None:
    if isinstance(error, BlockingIOError | FileNotFoundError):
        log.debug("Docker is reading or removing an image, whose containers are not delayed: %s", error)
        return
    effect = "the first container of a new network may fail, because Docker's image files cannot be leased"
    remedy = "start such a container again, and check the sysctl fs.leases-enable"
    failures.report("file leases", Code.DOCKER_NETWORK_REFUSED, effect, error.strerror, remedy)
