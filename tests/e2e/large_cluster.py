"""A cluster that is too large for a full mesh."""

import itertools
from dataclasses import dataclass
from ipaddress import IPv4Address

from e2e.releases import PASSWORD, ReleasedHost
from lab import Container, Host, Lab
from lab.container import PingStream
from lab.partial_mesh import idle_peers
from tulle.mesh.config import FULL_MESH_LIMIT

SIZE = FULL_MESH_LIMIT + 2
FLAGS = ("--password", PASSWORD, "--trusted-subnets", "10.99.0.0/16")


@dataclass
class Cluster:
    """The hosts, with a container on each."""

    lab: Lab
    hosts: list[ReleasedHost]
    containers: dict[Host, Container]
    addresses: dict[Host, IPv4Address]

    def stream(self, client: Host, server: Host) -> PingStream:
        log = self.lab.directory / f"ping-{client.short}-{server.short}.log"
        return self.containers[client].ping_stream(self.addresses[server], log)

    def idle_pair(self) -> tuple[Host, Host]:
        """Two hosts without a connection."""
        for one, other in itertools.combinations(self.hosts, 2):
            if other.short in idle_peers(one) and one.short in idle_peers(other):
                return one, other
        raise AssertionError("no two hosts are idle")


def transport_between(here: Host, there: Host) -> str | None:
    """The transport of their established connection."""
    for connection in here.report()["Router"]["Connections"]:
        if connection["Address"].startswith(f"{there.address}:") and connection["State"] == "established":
            return connection["Attrs"].get("name")
    return None


def is_direct(one: Host, other: Host) -> bool:
    """Whether both hosts use a kernel tunnel to each other."""
    return transport_between(one, other) == transport_between(other, one) == "fastdp"
