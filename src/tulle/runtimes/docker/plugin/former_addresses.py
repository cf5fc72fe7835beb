"""Gives a Docker container that starts again the address that it had.

Docker does not tell an IPAM driver for which container an address is. But it holds that container's lock
until the driver has responded, and ``inspect`` needs the lock. So when all containers but one have been
inspected, the request is for the remaining one. Containers that start concurrently cannot be told apart, and
get new addresses.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network

from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.errors import UserError
from tulle.networks.endpoints import Endpoints
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, EngineRefused

TIMEOUT = 2.0
"""Seconds for all containers to be inspected. The container's start waits meanwhile."""
LOCKED_AFTER = 0.05
"""Seconds without a response after which a container may be locked."""
CROWD_TIMEOUT = 0.2
"""The timeout while several former holders are locked, as in ``docker compose restart``. Docker starts the
containers of a network one by one, so the delays add up."""
MAX_CANDIDATES = 16
"""Only the containers that stopped last are inspected, because each start of any container waits for that."""

log = logging.getLogger(__name__)


class FormerAddresses:
    """The last holder of each address, while that container exists. Only in memory."""

    def __init__(self, engine: DockerClient, inventory: Inventory, endpoints: Endpoints) -> None:
        self._engine, self._endpoints = engine, endpoints
        self._addresses: dict[str, dict[str, IPv4Address]] = {}
        """By the ids of the container and the tulle network. The container that changed last comes last."""
        inventory.listeners.append(self._container_changed)

    def holders(self, network: Network, subnet: IPv4Network) -> dict[str, IPv4Address]:
        """The last address of each container in a subnet of a network, by container id."""
        last = ((holder, addresses.get(network.id)) for holder, addresses in self._addresses.items())
        return {holder: address for holder, address in last if address is not None and address in subnet}

    def forget(self, address: IPv4Address) -> None:
        """An address goes to a container, which may be another one."""
        for addresses in self._addresses.values():
            for network_id in [network_id for network_id, held in addresses.items() if held == address]:
                del addresses[network_id]

    async def requester(self, candidates: Sequence[str]) -> str | None:
        """The candidate for which Docker requests an address now; None if that is not certain."""
        latest = candidates[-MAX_CANDIDATES:]
        inspections = {candidate: asyncio.create_task(self._inspect(candidate)) for candidate in latest}
        try:
            if await _pending(inspections, LOCKED_AFTER, at_most=0):
                async with asyncio.timeout(TIMEOUT):
                    return await self._only_locked(inspections)
        except (UserError, TimeoutError) as error:
            log.info("a container that starts gets a new address, because it is not identified: %r", error)
        finally:
            for inspection in inspections.values():
                inspection.cancel()
            await asyncio.gather(*inspections.values(), return_exceptions=True)
        return None

    async def _only_locked(self, inspections: dict[str, asyncio.Task[None]]) -> str | None:
        """The only container of the engine that is locked, if it is among these. Adds inspections."""
        locked = await _pending(inspections, CROWD_TIMEOUT, at_most=1)
        if len(locked) != 1:
            return None
        (candidate,) = locked
        for summary in await self._engine.containers():
            if summary.id == candidate and summary.alive:
                return None  # it is connected again, which is how it gets rid of an address
            if summary.id not in inspections:
                inspections[summary.id] = asyncio.create_task(self._inspect(summary.id))
        return candidate if await _pending(inspections, None, at_most=1) == {candidate} else None

    async def _inspect(self, container_id: str) -> None:
        with suppress(EngineRefused):  # it was removed
            await self._engine.request("GET", f"/containers/{container_id}/json")

    def _container_changed(self, before: ContainerInfo | None, container: ContainerInfo | None) -> None:
        addresses = self._addresses.pop(before.id, {}) if before is not None else {}
        if container is None:
            return
        for interface in container.interfaces:
            if (endpoint := self._endpoints.at(interface.veth)) is not None:
                addresses[endpoint.network.id] = endpoint.addresses[0].ip
        if addresses:
            self._addresses[container.id] = addresses


async def _pending(
    inspections: dict[str, asyncio.Task[None]], timeout: float | None, at_most: int
) -> set[str]:
    """The containers that have not been inspected, as soon as they are so few or the time is over.

    Raises EngineUnreachable.
    """
    waiting = {inspection for inspection in inspections.values() if not inspection.done()}
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            while len(waiting) > at_most:
                _, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    for inspection in inspections.values():
        if inspection.done():
            inspection.result()
    return {container_id for container_id, inspection in inspections.items() if not inspection.done()}
