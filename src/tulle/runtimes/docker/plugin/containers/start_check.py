"""Lets features refuse the start of a Docker container (``Feature.refuses_start``).

Docker does not tell a driver which container joins a network, and ``inspect`` blocks while that container
starts. But by ``Join``, Docker has stored the endpoint under the container's name, and lists it with the
network (``createEndpoint`` in moby 28's libnetwork/network.go).

That lookup delays the start, so it is made only if the starting container could be refused. That is so in any
of these cases:

- A feature would refuse one of the containers that have no endpoints yet.
- The labels or the data of a container have not been read yet (``is_described``).
- Docker has not listed its containers to this daemon yet.

A container that cannot be identified is never refused. That is the case while Docker itself starts, because
its API is silent until it has started the containers with a restart policy.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

import msgspec

from tulle.core.containers.inventory import ContainerInfo, Inventory, Runtime
from tulle.errors import UserError
from tulle.networks.endpoints import Change
from tulle.runtimes.docker.client import DockerClient, Info
from tulle.runtimes.docker.plugin.addresses.requester import BOOT_TIMEOUT, TIMEOUT
from tulle.runtimes.docker.plugin.protocol.plugin_messages import EndpointReference

log = logging.getLogger(__name__)

FIRST_TIMEOUT = 2.0
"""Seconds for which a start waits for the first responses that a new daemon gets from Docker."""


class _ListedEndpoint(msgspec.Struct, frozen=True):
    ident: str = msgspec.field(name="EndpointID", default="")
    container_name: str = msgspec.field(name="Name", default="")


class _Network(msgspec.Struct, frozen=True):
    endpoints: dict[str, _ListedEndpoint] | None = msgspec.field(name="Containers", default=None)


class StartCheck:
    """Checks each container in the driver's ``Join`` call, whose error fails the start."""

    def __init__(
        self,
        engine: DockerClient,
        inventory: Inventory,
        describe: Callable[[str, str], Awaitable[ContainerInfo | None]],
        refusal: Callable[[ContainerInfo], str],
        is_connected: Callable[[], bool],
    ) -> None:
        """``describe`` reads a starting container by its name and Docker's data root. ``refusal``: why a
        container must not start, or "". ``is_connected``: whether the engine's events are being received."""
        self._engine, self._inventory, self._describe = engine, inventory, describe
        self._refusal, self._is_connected = refusal, is_connected
        self._data_root = ""
        self._maybe_starting = {container.id for container in inventory}
        """The IDs of the containers that may be starting. A container is added when it changes or loses an
        endpoint. ``_starting_candidates`` removes it again once it is described and has an endpoint."""
        inventory.listeners.append(self._container_changed)

    def set_engine(self, info: Info) -> None:
        self._data_root = info.docker_root_dir

    def _container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if after is not None:
            self._maybe_starting.add(after.id)
        elif before is not None:
            self._maybe_starting.discard(before.id)

    def endpoint_changed(self, change: Change) -> None:
        """A container that has lost an endpoint may start again."""
        if change.before and not change.after and (container := self._inventory.of(change.before)):
            self._maybe_starting.add(container.id)

    async def check(self, request: EndpointReference) -> None:
        """Raise UserError if the container that joins with this endpoint must not start."""
        candidates = self._starting_candidates()
        has_listed_containers = Runtime.DOCKER not in self._inventory.unlisted
        all_may_start = has_listed_containers and all(
            each.is_described and not self._refusal(each) for each in candidates
        )
        if all_may_start:
            return
        container = await self.identify(request)
        if container is not None and (reason := self._refusal(container)):
            raise UserError(reason, 403)

    def _starting_candidates(self) -> list[ContainerInfo]:
        """The Docker containers that may be starting now. All others are removed from ``_maybe_starting``."""
        candidates = [
            container
            for container in filter(None, map(self._inventory.get, self._maybe_starting))
            if container.runtime is Runtime.DOCKER
            and not (container.is_described and self._inventory.endpoints_of(container))
        ]
        self._maybe_starting = {container.id for container in candidates}
        return candidates

    async def identify(self, request: EndpointReference) -> ContainerInfo | None:
        """The container that joins with this endpoint; None if Docker does not tell."""
        try:
            async with asyncio.timeout(self._patience()):
                return await self._identify(request)
        except (UserError, TimeoutError) as error:
            log.info("a container starts without checks, because it is not identified: %r", error)
            return None

    def _patience(self) -> float:
        """Seconds to wait for Docker.

        If its events arrive, Docker is up, and gets the long ``TIMEOUT``. Otherwise either this daemon is new
        (``FIRST_TIMEOUT``), or Docker is booting and would not respond at all (the short ``BOOT_TIMEOUT``). A
        booting Docker starts only containers with a restart policy, so a boot is likely only if such a
        container is stopped.
        """
        if self._is_connected():
            return TIMEOUT
        stopped = (each for each in self._inventory if not self._inventory.endpoints_of(each))
        return BOOT_TIMEOUT if any(each.has_restart_policy for each in stopped) else FIRST_TIMEOUT

    async def _identify(self, request: EndpointReference) -> ContainerInfo | None:
        network = await self._engine.get(f"/networks/{request.network_id}", _Network)
        for endpoint in (network.endpoints or {}).values():
            if endpoint.ident == request.endpoint_id:
                return await self._describe(endpoint.container_name, self._data_root)
        return None
