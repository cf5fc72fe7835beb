"""The interface through which Docker's network driver finds the cluster-wide network behind a Docker network.

``IsolatedNetworkSync`` serves a normal engine, ``SwarmNetworks`` a swarm, and ``SharedOnly`` either of them
while address allocation is off.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable

import msgspec

from tulle.errors import UserError
from tulle.networks.network import SHARED, Network
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, Scope
from tulle.runtimes.docker.plugin.protocol.plugin_messages import NetworkAllocation, NetworkRemoval, Response


class NetworkSync(ABC):
    """What the driver calls when Docker creates, uses or removes one of its networks."""

    scope = "local"
    """Docker's scope of the driver's networks: "global" in a swarm. It is unrelated to a record's ``scope``,
    which says whether a network is shared or isolated."""

    @abstractmethod
    async def admit(self, record: NetworkRecord) -> NetworkRecord:
        """The record to store for a network that the engine is creating. Raises UserError to refuse it."""

    @abstractmethod
    async def of(self, record: NetworkRecord) -> Network:
        """The network for a container that joins a Docker network. Raises UserError."""

    @abstractmethod
    async def removed(self, record: NetworkRecord) -> None:
        """The engine has removed a network."""

    async def follow_creation(self, ident: str, resume_docker: Callable[[], None]) -> None:
        """Announce the new network with this Docker ID to the cluster, if ``admit`` has not done so.
        Docker's creation call waits until ``resume_docker`` is called.
        """
        resume_docker()

    def is_being_replaced(self, record: NetworkRecord) -> bool:
        """Whether the engine is about to get this network again, with addresses from tulle."""
        return False

    def is_own_removal(self, record: NetworkRecord) -> bool:
        """Whether tulle itself is removing this network, mostly to replace it."""
        return False

    def is_pinned(self, record: NetworkRecord) -> bool:
        """Whether this copy cannot be replaced, because a container needs its Docker ID."""
        return False

    async def allocate(self, request: NetworkAllocation) -> Response:
        """A swarm manager is creating a network."""
        return {}

    async def free(self, request: NetworkRemoval) -> Response:
        """A swarm manager has removed a network."""
        return {}


class SharedOnly(NetworkSync):
    """Treats every Docker network as a part of the shared network and isolates none."""

    def __init__(self, ipam: Ipam, scope: str = "local") -> None:
        self._ipam, self.scope = ipam, scope

    async def admit(self, record: NetworkRecord) -> NetworkRecord:
        # In a swarm, the swarm allocates the addresses of all nodes. Outside of one, the network must use
        # tulle's IPAM driver (``own_ipam``), or be in tulle's address range (``covers``).
        if self.scope == "local" and not record.own_ipam and not self._ipam.covers(record.subnet):
            raise UserError(
                f"Docker would allocate the addresses of this network ({record.subnet}) without knowing"
                " those on other hosts; add --ipam-driver tulle (in a compose file: ipam: {driver: tulle})"
            )
        return msgspec.structs.replace(record, isolated=None)  # its scope becomes SHARED

    async def of(self, record: NetworkRecord) -> Network:
        if self.scope == "local" and record.scope is not Scope.SHARED:
            raise UserError("isolated networks need address allocation, which is off (--ipalloc-range)")
        return SHARED

    async def removed(self, record: NetworkRecord) -> None:
        """No other host has it."""
