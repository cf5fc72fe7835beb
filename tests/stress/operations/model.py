"""What Docker has reported so far, and what the operators have removed. Nothing here comes from tulle."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator

from stress.operations.cluster import Cluster
from stress.operations.containers import Container, Endpoint, Network, split_networks
from stress.operations.workloads import FIXED_NETWORK, HOSTS, SHARED_NETWORK, TWIN_NETWORK

Checks = Iterator[tuple[str, Callable[[], Awaitable[str]]]]
"""By title, which begins with the kind. A check returns what is wrong now, and is then repeated. It raises
a ``Finding`` for what must never happen."""


class Model:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.containers: list[Container] = []
        self.by_id: dict[str, Container] = {}
        self.past_names: defaultdict[str, set[str]] = defaultdict(set)
        """By container ID."""
        self.known_on: defaultdict[str, set[str]] = defaultdict(set)
        """By container ID: the hosts that were ever connected to the container's host while it existed."""
        self.past_endpoints: set[tuple[Network, Endpoint]] = set()
        self.removed_networks: set[tuple[str, str]] = set()
        """Hosts, and the networks that ``network rm`` has taken from them."""
        self.orphans: set[str] = set()
        """The IDs of containers that cannot start, because an operator has removed their network, stopped
        the container whose network they use, or connected them to one subnet twice."""
        self.requested_addresses: set[str] = set()
        """Each ``--ip`` of a Podman host, whose API does not report fixed addresses."""
        self.interrupted_starts: set[int] = set()
        """The PIDs of containers that started in a step that also stopped or killed their host's daemon.

        Docker adds docker_gwbridge after the driver's last response, and starts the process without waiting
        for the driver (``setupDefaultGW`` in moby's libnetwork/default_gateway.go). By the time that the
        daemon is back, the process may have bound that address."""
        self.down_since_outage: set[str] = set()
        """The IDs of containers that have not run since their host was without its daemon."""
        self.crashed: set[str] = set()
        """The IDs of containers whose last run may have ended with a crash: their own, or their host's."""
        self._without_daemon: set[str] = set()
        """The hosts, at the last refresh."""
        self._failed_connects: set[tuple[str, str]] = set()
        """The IDs of containers, and the networks that a ``connect`` has failed to give them."""
        self._refused_endpoints: set[str] = set()
        """Their IDs. Docker lists an endpoint with its address even if the container could not join it."""
        self._stopped_daemons: set[str] = set()

    @property
    def connected(self) -> list[Container]:
        return [container for container in self.containers if container.endpoints]

    def refresh(self) -> bool:
        """Whether Docker reports any change."""
        before, self.containers = self.containers, self.cluster.containers()
        self._note_outages()
        for container in self.containers:
            self.by_id[container.id] = container
            container.endpoints = {
                network: endpoint
                for network, endpoint in container.endpoints.items()
                if endpoint.id not in self._refused_endpoints
            }
            self.past_names[container.id].update(
                {container.service}, *map(container.names_on, container.endpoints)
            )
            self.known_on[container.id].update(
                host for host in HOSTS if self.cluster.are_connected(host, container.host)
            )
            self.past_endpoints.update(container.endpoints.items())
            if container.host in self._stopped_daemons and all(container.pid != old.pid for old in before):
                self.interrupted_starts.add(container.pid)
            if self._has_lost_first_network(container) or self._has_lost_unjoined_network(container):
                self.orphans.add(container.id)
            if not container.pid and {FIXED_NETWORK, TWIN_NETWORK} <= set(container.configured_networks):
                self.orphans.add(container.id)
        for _, network in self.removed_networks:  # the removal may reach a host after its container stops
            self._note_orphans(
                {network}, [host for host in HOSTS if network not in self.cluster.networks(host)]
            )
        owners = {"", *(container.id for container in self.containers)}
        self.orphans.update(found.id for found in self.containers if found.network_owner not in owners)
        self._stopped_daemons.clear()
        return before != self.containers

    def _note_outages(self) -> None:
        hosts = self._without_daemon | self._stopped_daemons
        self._without_daemon = set(self.cluster.without_daemon)
        self.down_since_outage = {
            container.id
            for container in self.containers
            if not container.pid and (container.host in hosts or container.id in self.down_since_outage)
        }

    def _has_lost_first_network(self, container: Container) -> bool:
        network = container.first_network
        has_left = network not in ("", SHARED_NETWORK, *container.configured_networks)
        return has_left and network not in self.cluster.networks(container.host)

    def _has_lost_unjoined_network(self, container: Container) -> bool:
        """After a failed ``connect``, only ``inspect`` shows the network. Prune removes a bridge, too."""
        unjoined = set(container.configured_networks) - {network.name for network in container.endpoints}
        return any(
            (container.id, network) in self._failed_connects
            and network not in self.cluster.networks(container.host)
            for network in unjoined
            if container.pid
        )

    def note_command(self, command: str) -> None:
        match command.split():
            case [host, "docker" | "tulle", "network", "rm", network]:
                self.removed_networks.add((host, network))
                self._note_orphans({network}, HOSTS)
            case [host, "docker", "stop" | "kill", name]:
                owners = {found.id for found in self.containers if (found.host, found.name) == (host, name)}
                self.orphans.update(found.id for found in self.containers if found.network_owner in owners)
            case [host, "docker", "run", *_, "--ip", address, _] if self.cluster.has_podman(host):
                self.requested_addresses.add(address)
            case [host, "crash", name]:
                self.crashed |= self._ids_of(host, name)
            case [host, "engine" | "reboot", *_]:
                self.crashed.update(found.id for found in self.containers if found.host == host and found.pid)
            case [host, "daemon", "stop" | "kill"]:
                self._stopped_daemons.add(host)
            case [host, "compose", project, _, "down"]:
                self._note_orphans({f"{project}_default", f"{project}_back"}, (host,))

    def uses_removed_network(self, command: str) -> bool:
        return any(network in command.split() for _, network in list(self.removed_networks))

    def has_orphan(self, host: str, network: str) -> bool:
        orphans = (container for container in self.containers if container.id in self.orphans)
        return any(orphan.host == host and network in orphan.configured_networks for orphan in orphans)

    def note_failure(self, command: str) -> None:
        """Docker keeps the network of a failed ``connect`` or ``run`` in the settings, on a bridge too."""
        match command.split():
            case [host, "docker", "network", "connect", *options, name]:
                ids = self._ids_of(host, name)
                self._failed_connects.update((container_id, options[-1]) for container_id in ids)
                self._refused_endpoints.update(
                    endpoint.id
                    for container in self.cluster.containers()
                    for network, endpoint in container.endpoints.items()
                    if endpoint.id and container.id in ids and network.name == options[-1]
                )
            case [host, "docker", "start", name]:  # of a sidecar, after `compose stop`
                stopped = {container.id for container in self.containers if not container.pid}
                sidecars = {found.id for found in self.containers if found.network_owner in stopped}
                self.orphans |= sidecars & self._ids_of(host, name)
                return
            case [host, "docker", "run", _, "--name", name, "--network", network, *_]:
                ids = self._ids_of(host, name)
                if network not in self.cluster.networks(host):  # its creation was refused
                    self.orphans |= ids
            case _:
                return
        if self.uses_removed_network(command):
            self.orphans |= ids

    def _ids_of(self, host: str, name: str) -> set[str]:
        return {found.id for found in self.cluster.containers() if (found.host, found.name) == (host, name)}

    def _note_orphans(self, networks: set[str], hosts: Collection[str]) -> None:
        for container in self.containers:
            if (
                not container.pid
                and container.host in hosts
                and networks & set(container.configured_networks)
            ):
                self.orphans.add(container.id)

    def note_agreement(self) -> None:
        """All checks have passed, so the exceptions for past removals end."""
        self.crashed -= {container.id for container in self.containers if container.pid}
        if self.cluster.has_fault:
            return
        self.removed_networks = {
            (host, network)
            for host, network in self.removed_networks
            if network not in self.cluster.networks(host)
        }

    def problems_from_commands(self, host: str) -> tuple[set[str], set[str]]:
        """The codes that a host must report because of tulle commands, and the codes that it may report."""
        return ({"host-drained"} if self.cluster.drained else set()), set()

    def changing_networks(self) -> set[str]:
        """The networks of Compose files that some hosts have not applied yet.

        Docker's API has no route that updates a network (moby's api/server/router/network/network.go), so
        running containers stay on the earlier network, on a bridge too."""
        revisions = defaultdict(set)
        for container in self.containers:
            revisions[container.project].add(container.network_revision)
        return {f"{project}_default" for project, found in revisions.items() if len(found) > 1}

    def has_one_subnet_twice(self) -> bool:
        """Whether operators have given two networks the same ``--subnet``."""
        return {FIXED_NETWORK, TWIN_NETWORK} <= set().union(*map(self.cluster.networks, HOSTS))

    def shares_an_address(self, container: Container) -> bool:
        """With a container of another network. Linux routes an address to only one of them."""
        return self.has_one_subnet_twice() and any(
            network != own_network and endpoint.address == own.address
            for own_network, own in container.endpoints.items()
            for other in self.connected
            for network, endpoint in other.endpoints.items()
        )

    def unexplained_splits(self) -> set[str]:
        return split_networks(self.containers) - self.changing_networks()

    def visible_from(self, host: str) -> list[Container]:
        return [other for other in self.connected if self.cluster.are_connected(host, other.host)]

    def absent_from(self, host: str) -> list[Container]:
        """The present and former containers about which a host may have outdated records.

        A host that responds during a partition cannot be up to date: theorem 1 of Gilbert and Lynch,
        "Brewer's Conjecture and the Feasibility of Consistent, Available, Partition-Tolerant Web Services".
        """
        return [other for other in self.by_id.values() if not self.cluster.are_connected(host, other.host)]

    def serving(self, replicas: list[Container]) -> list[list[Container]]:
        """The replicas that get new clients. There are alternatives only where the manual leaves it open."""
        undrained = [replica for replica in replicas if replica.host not in self.cluster.drained]
        if best := [replica for replica in undrained if replica.is_ready]:
            return [best]
        ready = [replica for replica in replicas if replica.is_ready]
        return [ready] if ready else [replicas, undrained or replicas]

    def describe(self, container_id: str) -> str:
        return str(self.by_id.get(container_id, container_id or "nobody"))
