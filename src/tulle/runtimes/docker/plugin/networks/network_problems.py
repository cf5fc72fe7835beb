"""The messages of ``status`` for a Docker engine whose containers cannot use the cluster's networks.

A ``ListedNetwork`` is a network as Docker lists it, and a ``Network`` the cluster's definition. ``records``
has what the driver has stored about each Docker network, under Docker's network ID (``record.ident``).
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Network

from tulle import remedies
from tulle.control_characters import shell_word
from tulle.errors import StorageError, UserError
from tulle.networks.definitions import compose_project
from tulle.networks.docker_subnets import DOCKER, MAX_HELD, count_free
from tulle.networks.endpoints import Endpoint
from tulle.networks.network import Network
from tulle.problems import Code, Problem
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.id_keeping import keeps_dockers_ipam
from tulle.runtimes.docker.plugin.networks.network_records import IGNORED, NetworkRecords, Scope
from tulle.runtimes.docker.plugin.socket.responder import NOT_READY


def renamed_network(name: str, here: str, listed: Collection[ListedNetwork]) -> Problem:
    """The cluster's network ``name`` is called ``here`` in this engine, where ``name`` was taken."""
    by_name = {network.name: network for network in listed}
    facts = f"Docker here has a network {name} of its own, so the {name} of all hosts is called {here}."
    # For a Compose service, `network connect` would add no service name, and last only until its next update.
    if name in by_name and (project := compose_project(by_name[name].labels)):
        remedy = (
            f"To move the project {project} to it, set `driver: tulle` in its file, and run"
            " `docker compose down` and then `docker compose up -d` in its directory"
        )
        return Problem(Code.NETWORK_RENAMED, facts, remedy)
    disconnect = ""
    if here in by_name and by_name[name].overlaps(by_name[here]):
        disconnect = (
            f"`docker network disconnect {shell_word(name)} CONTAINER`, because they have the same"
            " addresses, and then "
        )
    remedy = f"To join that, run {disconnect}`docker network connect {shell_word(here)} CONTAINER`"
    return Problem(Code.NETWORK_RENAMED, facts, remedy)


def unusable_network(name: str, error: Exception, remedy: str = "") -> Problem:
    facts = f"Docker containers here cannot use tulle's network {name}: {error}"
    if isinstance(error, StorageError) or NOT_READY in str(error):  # removing a network would not help
        remedy = "tulle retries automatically"
    return Problem(Code.DOCKER_NETWORK_REFUSED, facts, remedy)


def duplicate_network(network: ListedNetwork, error: Exception) -> Problem:
    facts = f"Docker here has two networks called {network.name}, and refuses to remove one: {error}"
    remedy = f"stop the containers that `docker network inspect {network.id[:12]}` lists"
    return Problem(Code.DOCKER_NETWORK_REFUSED, facts, remedy)


def stray_containers(
    networks: Collection[ListedNetwork], records: NetworkRecords, endpoints: Iterable[Endpoint]
) -> list[Problem]:
    """A problem for each isolated network that has containers on the shared network.

    They started before tulle had recovered the network's lost record (``network_recovery``).
    """
    used_as_shared = {endpoint.docker_network_id for endpoint in endpoints if not endpoint.network.isolated}
    affected = used_as_shared & {record.ident for record in records.all() if record.scope is Scope.ISOLATED}
    return [
        Problem(
            Code.NETWORK_SPLIT,
            f"the record of the network {network.name} was lost, so containers that started earlier are"
            " outside of it: they do not reach its other containers, and may lack its isolation",
            remedies.network_created_twice("on this host"),
        )
        for network in networks
        if network.id in affected
    ]


def second_addresses(records: NetworkRecords, endpoints: Iterable[Endpoint]) -> list[Problem]:
    """The problem, if containers have a second address that other hosts cannot reach. With ``--no-dns``,
    the host is no gateway, so Docker routes containers through docker_gwbridge.
    """
    # The networks whose default gateway should be the host.
    routed = {record.ident for record in records.all() if record.routed}
    if not any(endpoint.docker_network_id in routed for endpoint in endpoints):
        return []
    facts = (
        "with --no-dns, Docker containers have a second address for egress and `ports`, which no other host"
        " reaches"
    )
    remedy = "if a clustered server announces it, remove --no-dns, and restart the container"
    return [Problem(Code.SETTING_IGNORED, facts, remedy)]


def shared_projects(networks: Collection[ListedNetwork], records: NetworkRecords) -> list[Problem]:
    """A problem for each Compose network with ``ipam: {driver: tulle}``. That setting looks harmless, but
    makes the network a part of the shared network.
    """
    shared = {record.ident for record in records.all() if record.scope is Scope.SHARED}
    return [
        Problem(
            Code.NETWORK_NOT_ISOLATED,
            f"the Compose network {network.name} is not isolated: `ipam: {{driver: {network.driver}}}`"
            " makes it a part of the shared network",
            "to isolate it, run `docker compose down`, remove that setting, and start the project again",
        )
        for network in sorted(networks, key=lambda network: network.name)
        if network.id in shared and compose_project(network.labels) and network.ipam.driver == network.driver
    ]


def unstable_addresses(listed: ListedNetwork, network: Network) -> Problem:
    """Docker's IPAM driver allocates on a network whose containers may have clients on other hosts."""
    facts = (
        f"Docker chooses the addresses of the network {listed.name} here, so its services can swap addresses"
        " when they restart, and clients on other hosts would reach the wrong service"
    )
    remedy = (
        "stop all its containers on this host for 10 seconds; then tulle chooses the addresses. If containers"
        " were created with this network's ID, as by Compose before 2.30 for an external network, remove them"
        " instead (`docker compose down`)"
    )
    if keeps_dockers_ipam(listed, network):  # tulle would not take over even if the containers stopped
        remedy = (
            "give its containers here fixed addresses (ipv4_address, --ip), or create the network again"
            " with `tulle network create`"
        )
    return Problem(Code.ADDRESSES_UNSTABLE, facts, remedy)


def refused_removal(name: str, error: Exception) -> Problem:
    """Docker refuses to remove a copy that no container uses, so tulle cannot replace that copy.

    Since version 28.1, Docker can cache an endpoint again while it deletes it, if another request lists the
    network's endpoints (``getEndpointsFromStore`` in moby's libnetwork/store.go, still in 29.7). It then
    forbids the removal until it restarts.
    """
    facts = f"Docker here refuses to remove its outdated copy of the network {name}: {error}"
    remedy = "remove that cause; tulle tries again by itself"
    if isinstance(error, UserError) and error.status == 403:
        remedy = (
            f"stop the containers that `docker network inspect {shell_word(name)}` lists. If none of them"
            " runs, use"
            " `systemctl restart docker`, which stops all containers unless live-restore is on."
            " That can wait until a container fails to start on this network, or you need its subnet"
        )
    return Problem(Code.DOCKER_NETWORK_REFUSED, facts, remedy)


async def subnet_shortage(engine: DockerClient, subnets: Collection[IPv4Network]) -> list[Problem]:
    """The problem, if the cluster's networks leave this engine too few subnets for new networks."""
    held = len(DOCKER) - count_free(subnets)  # ``DOCKER`` has the subnets of Docker's default pools
    if held <= MAX_HELD or (await engine.info()).default_address_pools:
        return []
    facts = f"tulle networks hold {held} of Docker's {len(DOCKER)} subnets, so new networks may fail."
    remedy = (
        f"Remove {held - MAX_HELD} of those in 192.168.0.0/16 (`tulle network ls`) on all hosts and"
        " create them again, or set default-address-pools in Docker's daemon.json"
    )
    return [Problem(Code.DOCKER_SUBNETS_EXHAUSTED, facts, remedy)]


def ignored_options(networks: Collection[ListedNetwork]) -> list[Problem]:
    """A problem for each option of Docker's bridge driver that only concerns the bridge device."""
    return [
        Problem(
            Code.SETTING_IGNORED,
            f"the option {name} of the network {network.name} is ignored: it has no bridge of its own",
            "firewall rules for that bridge must match the network's subnet instead",
        )
        for network in sorted(networks, key=lambda network: network.name)
        for name in IGNORED
        if (network.options or {}).get(name)
    ]
