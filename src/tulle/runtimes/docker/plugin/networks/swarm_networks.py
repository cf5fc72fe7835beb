"""Isolates the networks of a swarm from each other.

The swarm allocates their subnets and addresses, and creates a network in the engine of a node when the first
task there needs it. A manager asks the driver once for each new network (``allocate``), and passes the
response to all nodes as the options of the network. So all of them isolate the same networks.
"""

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.networks.network import SHARED, SWARM_ENGINE, Network
from tulle.problems import Code
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_records import SWARM, NetworkRecord
from tulle.runtimes.docker.plugin.networks.network_sync import NetworkSync
from tulle.runtimes.docker.plugin.protocol.plugin_messages import NetworkAllocation, NetworkRemoval

TIMEOUT = 5.0
"""Seconds for the manager's response. It may be just starting."""


class SwarmNetworks(NetworkSync):
    scope = "global"

    def __init__(self, engine: DockerClient, networks: IsolatedNetworks) -> None:
        self.networks = networks
        self._engine = engine
        self.has_engine_started = False
        """Whether the engine's API has responded. Before that, ``allocate`` gets only existing networks."""

    async def allocate(self, request: NetworkAllocation) -> dict[str, dict[str, str]]:
        """The options that all nodes get for a network. The option ``SWARM``, with its name, isolates it.

        After an election, a manager also asks for existing networks, so there are these cases:

        - The network has ``SWARM`` already, and keeps its options.
        - It is new, and gets ``SWARM``. The nodes validate its other options, because users see their errors.
        - An earlier version has created it. It has no options, and stays a part of the shared network.

        Only the engine can tell the last two apart. If it does not respond and the network may be new, this
        raises UserError: a response would be final, whereas the swarm repeats a refused request.
        """
        options = request.options or {}
        if SWARM in options:
            return {"Options": options}
        may_be_new = self.has_engine_started
        try:
            response = await self._engine.request("GET", f"/networks/{request.network_id}", timeout=TIMEOUT)
            found = msgspec.json.decode(response, type=ListedNetwork)
        except (UserError, msgspec.MsgspecError) as error:
            state = "cannot be used yet" if may_be_new else "is not isolated"
            effect = f"the swarm network {request.network_id[:12]} {state}"
            remedy = "remove it, and create it again"
            failures.report(request.network_id, Code.SETTING_UNAPPLIED, effect, error, remedy)
            if may_be_new:
                raise UserError(f"{effect}: {error}", 503) from error
            return {"Options": {}}
        failures.resolved(request.network_id)
        is_new = not found.driver
        return {"Options": {**options, SWARM: found.name} if is_new else {}}

    async def free(self, request: NetworkRemoval) -> dict[str, str]:
        failures.resolved(request.network_id)
        return {}

    async def admit(self, record: NetworkRecord) -> NetworkRecord:
        """The record of a network that the engine is creating, linked to its cluster network."""
        # ``record.swarm`` is the value of the option ``SWARM``. None stands for the shared network.
        network_id = self._network(record).id if record.swarm else None
        return msgspec.structs.replace(record, isolated=network_id)

    async def of(self, record: NetworkRecord) -> Network:
        """The tulle network behind a Docker network."""
        return self._network(record) if record.isolated else SHARED

    async def removed(self, record: NetworkRecord) -> None:
        """The last task of this node that used a network has exited. The last node removes it everywhere."""
        network = self.networks.channel.live.get(record.network_id)
        if network is None:
            return
        hosts_needing_it = self.networks.channel.needs.preventing(network)
        if not hosts_needing_it:
            self.networks.remove(network)

    def _network(self, record: NetworkRecord) -> Network:
        """The cluster network for a swarm network, which all nodes derive alike. It is created if it is
        missing, even if another node has just removed it."""
        network = Network(name=record.swarm, subnet=record.subnet_text, engine=SWARM_ENGINE)
        return self.networks.channel.live.get(network.id) or self.networks.create(network)
