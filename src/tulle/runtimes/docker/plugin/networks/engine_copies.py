"""Names, creates and removes the local Docker engine's copies of the cluster's isolated networks.

An engine can have a local network with the name of a cluster network. The copy then gets the driver's name as
a suffix, as in ``shop.tulle``, so containers can join either.
"""

import logging
from collections.abc import Mapping
from functools import partial

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.host.concurrency.checks import REPORT_DELAY
from tulle.host.netlink.interfaces import uses_ipv6
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, EngineRefused
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.driver_names import DRIVER
from tulle.runtimes.docker.plugin.networks.copy_settings import creation_request
from tulle.runtimes.docker.plugin.networks.engine_networks import (
    create_network,
    inspect_network,
    remove_network,
)
from tulle.runtimes.docker.plugin.networks.network_problems import refused_removal, unusable_network
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord
from tulle.runtimes.docker.plugin.networks.network_status import NetworkStatus

log = logging.getLogger(__name__)


class EngineCopies:
    """Carries out what ``isolated_network_sync`` decides.

    Requests go through ``status.attempt``, which catches a refusal by Docker, reports it as a problem, and
    backs off. ``driver`` (``--plugin-name``) is only the suffix of names: a copy's driver is always DRIVER.
    """

    def __init__(
        self, engine: DockerClient, networks: IsolatedNetworks, ipam: Ipam, driver: str, status: NetworkStatus
    ) -> None:
        self._engine, self._networks, self._ipam = engine, networks, ipam
        self._driver, self._status = driver, status
        self.local_names: set[str] = set()
        """The names of the engine's networks that are not copies, such as its bridges."""
        self.removing: set[str] = set()
        """The Docker IDs of the copies that tulle is removing. Docker reports that like a user's removal."""

    def name_of(self, network: Network) -> str:
        return f"{network.name}.{self._driver}" if network.name in self.local_names else network.name

    async def create(self, network: Network, attachable: bool = False) -> None:
        """Create the engine's copy of a network. ``attachable``: the Docker network that it replaces had
        ``--attachable``, which this copy keeps even if the cluster's definition lacks it.
        """
        wanted = creation_request(network, self.name_of(network), DRIVER, uses_ipv6())
        if attachable:
            wanted["Attachable"] = True
        # Reserve the subnet again if it was released, so that Docker does not choose it for another network.
        self._networks.end_reuse(network.range)
        self._ipam.creating = network  # Docker's pool request will not say which network it is for
        try:
            await self._status.attempt(
                key=network.id,
                work=partial(self.request, wanted),
                describe=partial(unusable_network, network.name),
            )
        finally:
            self._ipam.creating = None

    async def request(self, wanted: Mapping[str, object]) -> None:
        """Let the engine create a network. It is no error if a network with this name has appeared
        meanwhile: its creation triggers another reconcile pass.
        """
        try:
            await create_network(self._engine, wanted)
        except EngineRefused:
            if await inspect_network(self._engine, str(wanted["Name"])) is None:
                raise

    async def remove(self, record: NetworkRecord, name: str) -> None:
        """Remove a copy. A refusal is reported only if it lasts, because the engine reports the last
        container's exit before it allows the removal.
        """
        await self._status.attempt(
            key=f"remove {record.ident}",  # ``ident`` is the Docker ID, and ``network_id`` the cluster's
            work=partial(self._remove_unless_used, record, name),
            describe=partial(refused_removal, name),
            report_delay=REPORT_DELAY,
        )

    async def _remove_unless_used(self, record: NetworkRecord, name: str) -> None:
        self.removing.add(record.ident)  # until Docker responds: after a timeout, it may still remove it
        try:
            await remove_network(self._engine, record.ident)
        except EngineRefused:
            self.removing.discard(record.ident)
            # A refusal is normal while this host has running containers on the network.
            if not self._networks.channel.hosts.uses(record.network_id):
                raise
        else:
            self.removing.discard(record.ident)
            log.info("the network %s was removed", name)
            self._status.retry_now()  # this copy may have conflicted with another network
