"""Finds out whether a user or Docker chose the subnets of a network. tulle replaces only Docker's choice.

Docker's API shows ``--subnet 172.20.0.0/16 --gateway 172.20.0.1`` exactly like its own choice. Only its
database has the request, as JSON inside a Bolt file (``ipamV4Config`` in ``Network.MarshalJSON`` of moby 28's
libnetwork/network.go). That format is private, so the API is the fallback.

Docker chooses from its configured ``default-address-pools``, or else from its built-in subnets (``DOCKER``).
"""

import logging
import re
from ipaddress import IPv4Network
from pathlib import Path
from typing import NamedTuple

from tulle.networks.docker_subnets import DOCKER
from tulle.networks.subnets import SubnetPool
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork

log = logging.getLogger(__name__)

DATABASE = "network/files/local-kv.db"
# Matches the IP version and the first subnet that was requested for it; empty if Docker chose. The value
# is JSON inside a JSON string: "ipamV4Config":"[{\"PreferredPool\":\"172.20.0.0/16\",...
_FIRST_POOL = re.compile(rb'"ipamV([46])Config":"\[\{\\"PreferredPool\\":\\"([^\\]*)')


class Requested(NamedTuple):
    """Whether a user has specified the subnet of each family."""

    ipv4: bool
    ipv6: bool


def requested_subnets(engine: Info, network: ListedNetwork) -> Requested:
    """Which of a network's subnets a user has specified.

    Without Docker's database, the IPv4 subnet is judged by its value, and an IPv6 subnet counts as the
    user's.
    """
    stored = _read(Path(engine.docker_root_dir, DATABASE), network.id)
    return stored or Requested(ipv4=_differs_from_default(engine, network), ipv6=True)


def configured_pools(engine: Info, subnet: IPv4Network) -> list[SubnetPool]:
    """The engine's ``default-address-pools`` that have this subnet, unless Docker has it by default too.

    A pool divides the range ``base`` into subnets with the prefix length ``size``.
    """
    same_size = (pool for pool in engine.default_address_pools or () if pool.size == subnet.prefixlen)
    ipv4_bases = (IPv4Network(pool.base, strict=False) for pool in same_size if "." in pool.base)
    return [
        SubnetPool(base, subnet.prefixlen)
        for base in ipv4_bases
        if subnet.subnet_of(base) and subnet not in DOCKER
    ]


def _differs_from_default(engine: Info, network: ListedNetwork) -> bool:
    """Whether the IPv4 subnet cannot be Docker's choice. Docker's choice is from its pools, and is listed
    with a gateway, but without an IP range or auxiliary addresses."""
    config = network.ipv4_configs()[0]
    if not config.gateway or config.ip_range or config.auxiliary:
        return True
    subnet = IPv4Network(config.subnet, strict=False)
    return subnet not in DOCKER and not configured_pools(engine, subnet)


def _read(database: Path, docker_id: str) -> Requested | None:
    """What Docker's database says; None if it lacks the network, or cannot be read. A network's JSON has
    sorted keys, so its pools are between its ID and its labels."""
    try:
        content = database.read_bytes()
    except OSError as error:
        log.debug("Docker's networks cannot be read from %s: %s", database, error)
        return None
    record = re.search(rb'"id":"%b"([^\0]*?)"labels":' % re.escape(docker_id.encode()), content)
    pools = dict(_FIRST_POOL.findall(record[1])) if record else {}
    return Requested(bool(pools[b"4"]), bool(pools.get(b"6"))) if b"4" in pools else None
