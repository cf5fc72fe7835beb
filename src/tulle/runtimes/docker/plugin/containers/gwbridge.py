"""Creates ``docker_gwbridge`` with a small subnet, just before Docker would create it.

Docker would take one of its 15 large subnets, another one on each host, and Compose files specify these.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from ipaddress import IPv4Network

from tulle.errors import UserError
from tulle.host.netlink import interfaces, route_conflicts
from tulle.networks.docker_subnets import GWBRIDGE, gwbridge_subnet
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.networks.engine_networks import inspect_network

TIMEOUT = 5.0
"""Seconds to wait for the engine, which has no API while it starts its first containers."""
_OPTIONS = {"name": GWBRIDGE, "enable_icc": "false", "enable_ip_masquerade": "true"}
"""The same as Docker's."""

log = logging.getLogger(__name__)


class Gwbridge:
    """``container_subnets`` returns the cluster's range, and the subnets of its networks."""

    def __init__(self, engine: DockerClient, container_subnets: Callable[[], Iterable[IPv4Network]]) -> None:
        self._engine, self._container_subnets = engine, container_subnets
        self._lock = asyncio.Lock()

    async def ensure(self) -> None:
        """Leave it to Docker if it exists, if the user has configured address pools, and after errors."""
        try:
            async with asyncio.timeout(TIMEOUT):
                is_missing = interfaces.index_of(GWBRIDGE) is None
                if is_missing and (await self._engine.info()).default_address_pools:
                    return
            async with self._lock:  # even if the link exists: Docker may not list the network yet
                if is_missing and await inspect_network(self._engine, GWBRIDGE) is None:
                    await self._create()
        except (UserError, OSError) as error:
            log.info("Docker chooses the subnet of %s: %r", GWBRIDGE, error)

    async def _create(self) -> None:
        routes = await asyncio.to_thread(route_conflicts.host_routes)
        subnet = gwbridge_subnet([*self._container_subnets(), *(route.network for route in routes)])
        if subnet is not None:
            wanted = {
                "Name": GWBRIDGE,
                "CheckDuplicate": True,
                "Driver": "bridge",
                "EnableIPv6": False,
                "IPAM": {"Driver": "default", "Config": [{"Subnet": str(subnet), "Gateway": str(subnet[1])}]},
                "Options": {f"com.docker.network.bridge.{name}": value for name, value in _OPTIONS.items()},
            }
            await self._engine.request("POST", "/networks/create", body=wanted)
