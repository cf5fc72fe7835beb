"""Containers as ``docker inspect`` describes them. All expectations come from here."""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any, NamedTuple

from lab.lookups import NAME_SERVER
from stress.operations.workloads import SHARED_NETWORK

_DOCKER_RESOLVER = "127.0.0.11"


class Network(NamedTuple):
    """``number`` is a part of each MAC address. It distinguishes networks with the same name."""

    name: str
    number: str


class Endpoint(NamedTuple):
    id: str
    address: str
    subnet: IPv4Network
    names: frozenset[str]


@dataclass
class Container:
    host: str
    id: str
    name: str
    pid: int
    is_paused: bool
    is_restarting: bool
    health: str
    restart_error: str
    """Why its restart policy has not started it."""
    labels: frozenset[str]
    project: str
    service: str
    network_revision: str
    allowed_names: frozenset[str]
    published_port: int
    docker_port: int
    """From ``ports:``."""
    fixed_addresses: dict[str, str]
    first_network: str
    """Of ``docker run``. Docker needs it to exist, even after the container has left it."""
    configured_networks: list[str]
    configured_aliases: set[str]
    endpoints: dict[Network, Endpoint]
    """On tulle networks, while it runs."""
    network_owner: str
    """For a sidecar, the ID of the container whose network namespace it uses."""
    is_podman: bool
    is_auto_removed: bool

    def __str__(self) -> str:
        return f"{self.name}@{self.host}"

    @property
    def namespace(self) -> str:
        return f"/proc/{self.pid}/ns/net"

    @property
    def resolver(self) -> str:
        return NAME_SERVER if self.is_podman else _DOCKER_RESOLVER

    @property
    def is_ready(self) -> bool:
        return not self.is_paused and self.health in ("", "healthy")

    def names_on(self, network: Network) -> frozenset[str]:
        return self.endpoints[network].names if network in self.endpoints else frozenset()

    def admits(self, client_names: Iterable[str]) -> bool:
        return not self.allowed_names or not self.allowed_names.isdisjoint(client_names)


def parse_container(host: str, inspection: Any, is_podman: bool) -> Container:
    state, labels, name = inspection["State"], inspection["Config"]["Labels"], inspection["Name"][1:]
    network_mode = inspection["HostConfig"]["NetworkMode"]
    network_owner = network_mode.partition("container:")[2][:12]
    settings = {} if network_owner else inspection["NetworkSettings"]  # Podman repeats the owner's
    networks = settings.get("Networks") or {}
    if "podman" in networks:
        networks["bridge"] = networks.pop("podman")
    health = (state.get("Health") or {}).get("Status", "")
    if is_podman and health in ("starting", "reset"):  # without systemd, it runs no check by itself
        health = "healthy"
    bindings = (settings.get("Ports") or {}).get("80/tcp")
    variables = dict(entry.split("=", 1) for entry in inspection["Config"]["Env"] or ())
    has_restart_policy = inspection["HostConfig"]["RestartPolicy"]["Name"] not in ("", "no")
    # Podman remembers that it has refused to start a paused or running container, also after a later stop.
    has_failed = state["Status"] == "exited" and not re.search(
        "state improper|already running", state["Error"]
    )
    rules = labels.get("tulle.allow", "").split(",")
    return Container(
        host=host,
        id=inspection["Id"][:12],
        name=name,
        pid=state["Pid"],
        is_paused=state["Paused"],
        is_restarting=state["Restarting"],
        health=health,
        restart_error=state["Error"] if has_restart_policy and has_failed else "",
        labels=frozenset(labels),
        project=labels.get("com.docker.compose.project", ""),
        service=labels.get("com.docker.compose.service", ""),
        network_revision=variables.get("VERSION", "").partition(".")[0],
        allowed_names=frozenset(rule.removesuffix(":80") for rule in rules if rule),
        published_port=int(labels.get("tulle.publish", "0").partition(":")[0]),
        docker_port=int(bindings[0]["HostPort"]) if bindings else 0,
        fixed_addresses={
            network: address
            for network, settings in networks.items()
            if (address := (settings["IPAMConfig"] or {}).get("IPv4Address"))
        },
        first_network="" if is_podman or network_owner else network_mode,
        network_owner=network_owner,
        is_podman=is_podman,
        is_auto_removed=inspection["HostConfig"]["AutoRemove"],
        configured_networks=sorted(networks),
        configured_aliases={
            alias for settings in networks.values() for alias in settings.get("Aliases") or ()
        },
        endpoints=dict(
            _parse_endpoint(name, network, settings)
            for network, settings in networks.items()
            if state["Pid"] and settings["IPAddress"] and network != "bridge"
        ),
    )


def _parse_endpoint(container_name: str, network: str, settings: Any) -> tuple[Network, Endpoint]:
    number = "" if network == SHARED_NETWORK else settings["MacAddress"][6:11]
    subnet = IPv4Network((settings["IPAddress"], settings["IPPrefixLen"]), strict=False)
    names = frozenset((container_name, *(settings["Aliases"] or ())))
    return Network(network, number), Endpoint(settings["EndpointID"], settings["IPAddress"], subnet, names)


def split_networks(containers: Iterable[Container]) -> set[str]:
    """The names that stand for several networks."""
    networks = {network for container in containers for network in container.endpoints}
    return {name for name, count in Counter(network.name for network in networks).items() if count > 1}
