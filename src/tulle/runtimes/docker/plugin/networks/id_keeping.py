"""Decides whether a network must keep its Docker ID, and with it Docker's subnet and IPAM driver.

Only a replacement changes a network's subnet or allocator, and it changes the ID. Compose and users of the
command line refer to a network by name, and often create that name on several hosts, so their networks are
replaced in advance. Other API clients, such as docker-py and Testcontainers, keep the returned ID.
Their networks are replaced only if a conflict appears (``network_merger``).
"""

from tulle.networks.definitions import compose_project
from tulle.networks.network import Network
from tulle.networks.options import switch
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_records import KEEP_ID

_TESTCONTAINERS = "org.testcontainers"

MIN_DIVIDED_SIZE = 64
"""The fewest addresses that tulle divides among the hosts. In a smaller subnet, a host's share is too small
to start a project while other hosts are unreachable. Such a network always keeps Docker's allocator, so two
hosts that create it independently get two networks."""


def keeps_dockers_ipam(listed: ListedNetwork, network: Network) -> bool:
    """Whether the engine that created a network goes on choosing its addresses, unless they collide."""
    return keeps_id(listed) or not can_divide(network)


def can_divide(network: Network) -> bool:
    """Whether tulle's allocator can take Docker's place: it applies the network's ``ip_range``, if there is
    one, and has enough addresses to divide among the hosts."""
    return network.ip_range in (None, network.pool) and network.pool.num_addresses >= MIN_DIVIDED_SIZE


def keeps_id(network: ListedNetwork) -> bool:
    """Whether a network must keep its ID: the option ``KEEP_ID`` says so, or an API client has created it.

    Docker does not tell which client that was. But its command line always sends IPAM options, even if they
    are empty (``createIPAMConfig`` in docker/cli 28's cli/command/network/create.go), and Compose adds
    labels.
    """
    is_from_command_line = network.ipam.options is not None and _TESTCONTAINERS not in (network.labels or ())
    is_used_by_name = is_from_command_line or bool(compose_project(network.labels))
    return switch(network.options or {}, (KEEP_ID,), default=not is_used_by_name)
