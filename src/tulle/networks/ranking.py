"""Sorts a container's networks in the same order as Docker does (``Endpoint.Less`` in moby 28's
libnetwork/sandbox.go).

The order matters twice. A DNS name that exists on several networks resolves on the first of them. The first
network with egress gets the container's port mappings and its default route.

Docker has two more sort keys, which are equal for all of tulle's endpoints: ``docker_gwbridge`` comes last,
and an endpoint with gateways for both IP versions comes first. tulle's driver gives Docker no IPv6 gateway.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from tulle.networks.endpoints import Endpoint

_SHARED = "tulle"
"""What engines call the shared network."""


class Rank(NamedTuple):
    """The sort keys that Docker reports for an endpoint.

    ``network_name`` is the network's name in Docker, which can differ from its name in the cluster.
    """

    gw_priority: int = 0
    network_name: str = ""


def ranked(endpoints: Iterable[Endpoint], ranks: Mapping[str, Rank]) -> list[Endpoint]:
    """The highest ``gw_priority`` first, then internal networks last, then by name.

    ``ranks`` are by host-side veth. Docker reports them only after the container has started.
    """

    def order(endpoint: Endpoint) -> tuple[int, bool, str, str]:
        rank, network = ranks.get(endpoint.veth, Rank()), endpoint.network
        name = rank.network_name or network.name or _SHARED
        return -rank.gw_priority, network.internal, name, endpoint.veth

    return sorted(endpoints, key=order)
