"""What keeps the containers of an engine from using the cluster's networks, for ``status``."""

from collections.abc import Collection
from ipaddress import IPv4Network

from tulle.networks.docker_subnets import DOCKER, MAX_HELD, count_free
from tulle.problems import Code, Problem
from tulle.runtimes.docker.client import DockerClient, EngineRefused
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_records import IGNORED


def renamed_network(name: str, here: str, listed: Collection[ListedNetwork]) -> Problem:
    """The cluster's network ``name`` is called ``here`` in this engine."""
    named, first = {network.name: network for network in listed}, ""
    if here in named and named[name].overlaps(named[here]):
        first = (
            f"`docker network disconnect {name} CONTAINER`, because they have the same addresses, and then "
        )
    return Problem(
        Code.NETWORK_RENAMED,
        f"Docker here has a network {name} of its own, so the {name} of all hosts is called {here}.",
        f"To join that, run {first}`docker network connect {here} CONTAINER`",
    )


def refused_removal(name: str, error: EngineRefused) -> Problem:
    """Docker keeps a copy that no container uses, and so cannot get its replacement.

    Since version 28.1, Docker can cache an endpoint again while it deletes it, if another request lists the
    network's endpoints. It then forbids the removal until it restarts.
    """
    facts = f"Docker here refuses to remove its outdated copy of the network {name}: {error}"
    remedy = "remove that cause; tulle tries again by itself"
    if error.status == 403:
        remedy = (
            f"stop the containers that `docker network inspect {name}` lists. If none of them runs, use"
            " `systemctl restart docker`, which stops all containers unless live-restore is on."
            " That can wait until a container fails to start on this network, or you need its subnet"
        )
    return Problem(Code.DOCKER_NETWORK_REFUSED, facts, remedy)


async def subnet_shortage(engine: DockerClient, subnets: Collection[IPv4Network]) -> list[Problem]:
    """The problem, if the cluster's networks leave this engine too few subnets for new networks."""
    held = len(DOCKER) - count_free(subnets)
    if held <= MAX_HELD or (await engine.info()).default_address_pools:
        return []
    facts = f"tulle networks hold {held} of Docker's {len(DOCKER)} subnets, so new networks may fail."
    remedy = (
        f"Remove {held - MAX_HELD} of those in 192.168.0.0/16 (`tulle network ls`) on all hosts and"
        " create them again, or set default-address-pools in Docker's daemon.json"
    )
    return [Problem(Code.DOCKER_SUBNETS_EXHAUSTED, facts, remedy)]


def ignored_options(networks: Collection[ListedNetwork]) -> list[Problem]:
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
