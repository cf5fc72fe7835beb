"""Delays the launch of Docker Compose, so that tulle can replace a new network before Compose reads its ID.

Compose 2.19 to 2.29 look up the ID of an ``external`` network, and create its containers with that ID instead
of the name (``resolveExternalNetwork`` in its pkg/compose/create.go). Debian 13 has such a version. These
containers start only on that Docker network, so replacing it at their start (``start_delay``) is too late.

A file lease on Compose's executable makes the next ``docker compose`` command wait before it runs. The kernel
grants the lease only while no process runs that file, so no Compose command is in progress while tulle has
it. The plugin is delayed only before Docker 28: Compose 2.30, which does not need it, is older than 28. A
standalone Compose is not upgraded with Docker, so it is delayed with any engine.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

from tulle.errors import UserError
from tulle.host.concurrency.tasks import Tasks
from tulle.host.system import file_leases
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.networks.creation_delay import MAX_DELAY

log = logging.getLogger(__name__)

EXECUTABLES = tuple(
    Path(prefix, "docker/cli-plugins/docker-compose")
    for prefix in ("/usr/local/lib", "/usr/local/libexec", "/usr/lib", "/usr/libexec")
)
"""Where Docker's command line finds the Compose plugin of the system."""
STANDALONE = Path("/usr/local/bin/docker-compose")
"""Where Compose's manual installs the standalone executable. A symbolic link there points to the plugin."""

RETRY_DELAY = 1.0
"""Seconds between attempts to lease the executable, which fail while Compose runs or is not installed."""


class ComposeDelay:
    """Between ``begin`` and ``end``, each Compose command waits until ``before_compose`` has returned.

    ``ipam_change`` keeps the delay on while a network waits to be replaced.

    The owner must call ``serve_waiting`` when the process gets ``file_leases.SIGNAL``.
    """

    def __init__(self, before_compose: Callable[[], Awaitable[None]]) -> None:
        self._before_compose = before_compose
        self._executables: list[Path] = []
        self._leases: dict[Path, int] = {}  # the descriptors that hold the leases
        self._retry: asyncio.TimerHandle | None = None
        self._serving = Tasks()  # has a task while a command waits

    def begin(self, engine: Info) -> None:
        is_old = engine.server_version and not engine.is_at_least(28)
        self._executables = list(EXECUTABLES) if is_old else []
        if os.path.isfile(STANDALONE) and not os.path.islink(STANDALONE):
            self._executables.append(STANDALONE)
        if self._executables:
            self._lease_executables()

    def end(self) -> None:
        """Delay no further commands. A command that is already waiting continues after ``before_compose``."""
        if self._retry is not None:
            self._retry.cancel()
        if not self._serving:
            self._release()

    async def stop(self) -> None:
        self.end()
        await self._serving.finish()

    def serve_waiting(self) -> None:
        if not self._serving and any(map(file_leases.is_awaited, self._leases.values())):
            self._serving.spawn(self._serve())

    def _lease_executables(self) -> None:
        """Take the missing leases. This repeats until ``end``, because each served command releases them."""
        if self._retry is not None:
            self._retry.cancel()
        self._retry = asyncio.get_running_loop().call_later(RETRY_DELAY, self._lease_executables)
        # Resolve symbolic links, because opening a file a second time would break our own lease.
        for path in {Path(os.path.realpath(path)) for path in self._executables} - self._leases.keys():
            try:
                self._leases[path] = file_leases.lease(path)
            except FileNotFoundError:
                continue
            except OSError as error:
                log.debug("%s is not delayed: %s", path, error)

    def _release(self) -> None:
        while self._leases:
            os.close(self._leases.popitem()[1])

    async def _serve(self) -> None:
        limit = asyncio.get_running_loop().call_later(MAX_DELAY, self._release)
        try:
            await self._before_compose()
        except UserError as error:
            log.info("Compose finds the networks as they are: %s", error)
        finally:
            limit.cancel()
            self._release()
