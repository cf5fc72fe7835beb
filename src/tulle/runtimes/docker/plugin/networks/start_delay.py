"""Delays the start of a container just before Docker looks its networks up, so that tulle can replace them.

At that moment, Docker already lists the container with its networks, and the user's command waits. Docker has
no hook there. But the start opens a file of the container first, and a file lease makes that wait. tulle
takes the lease as soon as the container's directory appears. The file depends on the engine:

- From version 28 on, each start writes the file ``hostname`` (``initializeNetworking`` in moby's
  daemon/container_operations.go). A new container lacks it, so tulle creates it.
- Earlier engines write that too late. But to mount the container, they read the file ``lower`` of its layer
  (``Get`` in moby's daemon/graphdriver/overlay2/overlay.go). They also mount it once while they create it.

A lease (``file_leases``) takes these steps:

1. ``_lease`` takes it.
2. Docker opens the file and blocks. The kernel signals this process, and ``serve_waiting`` finds the lease.
3. ``_serve`` calls ``before_start``, in which ``ipam_change`` gives the networks tulle's IPAM driver.
4. ``_release`` closes the descriptor, and Docker continues. That happens after ``MAX_DELAY`` at the latest.

On earlier engines, step 2 may be the mount during the creation, so a new container gets a second lease.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

from tulle.errors import UserError
from tulle.host.concurrency.tasks import Tasks
from tulle.host.concurrency.waiting import wait_until
from tulle.host.system import file_leases
from tulle.host.system.directory_watch import DirectoryWatch
from tulle.host.system.paths import path_exists
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.addresses.mounted_containers import layer_directory
from tulle.runtimes.docker.plugin.networks.creation_delay import MAX_DELAY

log = logging.getLogger(__name__)

READ_TIME = 1.0
"""Seconds to wait until Docker has read a file that is to be leased again."""
PAUSE = 0.001
"""Seconds between two attempts to lease it."""


class StartDelay:
    """Calls ``before_start`` with the ID of each starting container, which waits until that call returns.

    A start can be quicker than its lease, so ``before_start`` must ask ``holds`` which containers are
    delayed. The owner must call ``serve_waiting`` when the process gets ``file_leases.SIGNAL``.
    """

    def __init__(self, before_start: Callable[[str], Awaitable[None]]) -> None:
        self._before_start = before_start
        self._root = Path()  # Docker's data root
        self._uses_layers = False  # the leased file is ``lower``, not ``hostname``
        self._watch: DirectoryWatch | None = None
        self._leases: dict[str, int] = {}  # descriptors, by container ID
        self._waiting: set[str] = set()  # the containers for which ``before_start`` is running
        self._in_creation: set[str] = set()  # the new containers whose creation may still read ``lower``
        self._tasks = Tasks()

    def begin(self, engine: Info, stopped: Iterable[str] = ()) -> None:
        """Delay the first start of each new container, and the next start of the ``stopped`` containers."""
        if not engine.is_at_least(28) and engine.driver != "overlay2":
            return  # neither of the two files can delay this engine
        if self._watch is None:
            self._root, self._uses_layers = Path(engine.docker_root_dir), not engine.is_at_least(28)
            try:
                self._watch = DirectoryWatch(self._root / "containers")
            except OSError as error:
                log.info("Docker keeps choosing addresses, because its containers are not noticed: %s", error)
                return
            asyncio.get_running_loop().add_reader(self._watch.descriptor, self._follow_directory)
        for container_id in stopped:
            self._lease(container_id)

    def end(self) -> None:
        """Delay no further starts. A start that is already waiting continues after ``before_start``."""
        if self._watch is not None:
            asyncio.get_running_loop().remove_reader(self._watch.descriptor)
            self._watch.close()
            self._watch = None
        for container_id in self._leases.keys() - self._waiting:
            self._release(container_id)

    async def stop(self) -> None:
        self.end()
        await self._tasks.finish()

    def holds(self, container_id: str) -> bool:
        """Whether the container cannot start at the moment."""
        self._follow_directory()
        if container_id not in self._leases:
            return False
        try:  # ``merged`` is the container's mount point. If it exists, the start was quicker than the lease
            return not (self._uses_layers and path_exists(self._layer(container_id) / "merged"))
        except OSError:  # it is being removed
            return False

    def _follow_directory(self) -> None:
        """Lease the files of the containers that Docker has created, and end the leases of removed ones."""
        for container_id, is_new in self._watch.changes() if self._watch is not None else ():
            if is_new:
                if self._lease(container_id, is_new=True) and self._uses_layers:
                    self._in_creation.add(container_id)
            elif container_id not in self._waiting:
                self._release(container_id)

    def _layer(self, container_id: str) -> Path:
        return Path(layer_directory(str(self._root), container_id))

    def _lease(self, container_id: str, is_new: bool = False) -> bool:
        """Lease the file that the container's start opens, unless it is leased or ``end`` was called.

        Returns False only after an error, for example because Docker has the file open.
        """
        if container_id in self._leases or self._watch is None:
            return True
        try:
            if self._uses_layers:
                path, flags = self._layer(container_id) / "lower", 0
            else:  # O_EXCL: if a new container already has the file, it is too late to delay its start
                path = self._root / "containers" / container_id / "hostname"
                flags = os.O_CREAT | (os.O_EXCL if is_new else 0)
            self._leases[container_id] = file_leases.lease(path, flags | os.O_NOFOLLOW)
        except OSError as error:
            log.debug("the start of %s is not delayed: %s", container_id[:12], error)
            return False
        return True

    def _release(self, container_id: str) -> None:
        self._in_creation.discard(container_id)
        if container_id in self._leases:
            os.close(self._leases.pop(container_id))

    def serve_waiting(self) -> None:
        """Begin to serve each container whose file Docker waits for. The signal does not say which."""
        for container_id in self._leases.keys() - self._waiting:
            if file_leases.is_awaited(self._leases[container_id]):
                self._waiting.add(container_id)
                self._tasks.spawn(self._serve(container_id))

    async def _serve(self, container_id: str) -> None:
        """Call ``before_start`` while Docker waits for the leased file, and then let Docker continue."""
        may_be_creation = container_id in self._in_creation
        time_limit = asyncio.get_running_loop().call_later(MAX_DELAY, self._release, container_id)
        try:
            await self._before_start(container_id)
        except UserError as error:
            log.info("%s starts on its networks as they are: %s", container_id[:12], error)
        finally:
            time_limit.cancel()
            self._waiting.remove(container_id)
            self._release(container_id)
        if may_be_creation:  # the start may still follow, so lease the file again once Docker has closed it
            await wait_until(lambda: self._lease(container_id), READ_TIME, PAUSE)
