"""Decides which isolated networks an engine must create and remove. ``isolated_network_sync`` applies that.

The engine should have one copy of each cluster-wide network. It has more if a user and tulle create the
network concurrently, or if the local name has to change. This module does no I/O.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from ipaddress import IPv4Network

import msgspec

from tulle.networks.address_choice import MIN_POOL_SIZE
from tulle.networks.channel import NetworkChannel
from tulle.networks.network import SWARM_ENGINE, Network
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord


class State(Enum):
    """How a copy compares with its cluster-wide network."""

    CURRENT = auto()
    MISNAMED = auto()
    """Only its name is wrong: the engine has gained or lost a local network with the cluster-wide name."""
    MAY_COLLIDE = auto()
    """It works, but Docker's IPAM driver could choose the address of a container on another host."""
    MAY_SWAP = auto()
    """It works, but Docker's IPAM driver could give a service the previous address of another service."""
    OUTDATED = auto()
    """Containers must not start on it."""
    JUST_REMOVED = auto()
    """The network was removed on another host since the previous plan. A user may be replacing it."""


REPLACEABLE = State.MAY_COLLIDE, State.MAY_SWAP
"""The states of working copies that get tulle's IPAM driver when no container is disturbed."""


class Copy(msgspec.Struct, frozen=True):
    """The local Docker network that stands for a cluster-wide network. If it is removed, the cluster-wide
    network called ``name`` replaces it.
    """

    docker_id: str
    network_id: str
    name: str
    state: State


class Create(msgspec.Struct, frozen=True):
    network: Network


class Remove(msgspec.Struct, frozen=True):
    docker_id: str


class Wait(msgspec.Struct, frozen=True):
    """Keep this copy for now, and plan again soon."""

    docker_id: str


Action = Create | Remove | Wait


def plan(
    copies: Sequence[Copy],
    cluster: Mapping[str, Network],
    with_containers: Collection[str] = (),
    removed_here: Collection[str] = (),
    starting: Collection[str] = (),
) -> list[Action]:
    """The actions, in order, after which the engine has the networks of the ``cluster``, which are by name.

    ``with_containers``: the Docker IDs of the networks that have containers, running or not.
    ``removed_here``: the IDs of the cluster-wide networks that a user has removed from this engine only.
    ``starting``: the Docker IDs of the networks on which a container is about to start.
    """
    kept = _kept(copies, with_containers)
    replaced_later = {copy for copy in copies if copy.state in REPLACEABLE and copy.docker_id in starting}
    # A misnamed copy stays only for its containers, so its network needs a copy with the right name too.
    present = {copy.network_id for copy in kept | replaced_later if copy.state is not State.MISNAMED}
    missing = {
        name: network
        for name, network in cluster.items()
        if network.id not in present and network.id not in removed_here and network.engine != SWARM_ENGINE
    }
    actions: list[Action] = []
    for copy in copies:
        if copy.state is State.JUST_REMOVED or copy in replaced_later:
            actions.append(Wait(copy.docker_id))
        elif copy not in kept:
            actions.append(Remove(copy.docker_id))
            if copy.name in missing:  # immediately: containers may be about to start
                actions.append(Create(missing.pop(copy.name)))
    return [*actions, *map(Create, missing.values())]


def depends_on_containers(copies: Sequence[Copy]) -> bool:
    """Whether ``plan`` needs ``with_containers`` or ``starting``. Listing all containers is slow."""
    if any(copy.state in REPLACEABLE for copy in copies):
        return True
    kept_if_all_are_empty = _kept(copies, with_containers=())
    kept_if_all_are_used = _kept(copies, with_containers={copy.docker_id for copy in copies})
    return kept_if_all_are_empty != kept_if_all_are_used


def pinned(copies: Sequence[Copy], id_prefixes: Collection[str]) -> set[str]:
    """The Docker IDs of the working copies that must not be replaced, because containers were created with
    ``--network`` and one of the ``id_prefixes``. Docker starts such a container on no other copy.
    """
    prefixes = tuple(filter(None, id_prefixes))
    replaceable = (copy.docker_id for copy in copies if copy.state in REPLACEABLE)
    return {docker_id for docker_id in replaceable if docker_id.startswith(prefixes)}


def _kept(copies: Sequence[Copy], with_containers: Collection[str]) -> set[Copy]:
    """The usable copies that have containers, plus one CURRENT copy of each network that has such a copy."""
    usable = [copy for copy in copies if copy.state in (State.CURRENT, State.MISNAMED)]
    in_use = [copy for copy in usable if copy.docker_id in with_containers]
    # Later entries win, so a copy with containers is preferred.
    chosen = {copy.network_id: copy for copy in (*usable, *in_use) if copy.state is State.CURRENT}
    return {*in_use, *chosen.values()}


def compare(
    record: NetworkRecord,
    ip_ranges: Sequence[IPv4Network],
    channel: NetworkChannel,
    *,
    own_name: str,
    is_used: bool,
    had_endpoint: bool,
) -> State:
    """Whether a copy is CURRENT, apart from its name, or why the engine must remove or replace it.

    ``is_used``: a container of this host is on the network. ``had_endpoint``: one has joined this copy.
    ``ip_ranges``: see ``_may_collide``. ``own_name``: this host's name as in ``network.engine``, which is the
    one host whose Docker Engine may allocate addresses itself.
    """
    network = channel.live.get(record.network_id)
    if network is None or network.range != record.subnet:  # it was removed, or has another subnet
        return State.OUTDATED
    if channel.find(network.name) is not network and not is_used:
        return State.OUTDATED  # another network has this name on all hosts
    if record.own_ipam:  # the copy has tulle's IPAM driver, not Docker's
        return State.CURRENT
    if had_endpoint and is_used:  # Docker would not remove a copy that is in use
        return State.CURRENT
    if network.engine != own_name:
        return State.OUTDATED  # Docker's IPAM driver may allocate only in the engine that created the network
    return State.MAY_COLLIDE if _may_collide(network, ip_ranges, channel) else State.CURRENT


def _may_collide(network: Network, ip_ranges: Sequence[IPv4Network], channel: NetworkChannel) -> bool:
    """Whether Docker's IPAM driver could choose the address of a container on another host.

    It chooses from the ``ip_ranges``, or else the lowest addresses. Other hosts allocate from the upper half
    of the network's ``pool``, the part of its subnet (``range``) from which tulle chooses. They also
    advertise addresses that they hold (``held_elsewhere``), which can be anywhere in the subnet.
    """
    pool = network.pool
    if pool.num_addresses < MIN_POOL_SIZE:  # other hosts allocate nothing
        return any(address in pool for address in channel.hosts.held_elsewhere(network))
    # ``lowest``: the part of the pool in which Docker's first choices lie, normally its lowest quarter.
    lower_half, lowest = next(pool.subnets()), next(pool.subnets(prefixlen_diff=2))
    if pool[2] not in lowest:  # in a /29, Docker's first address is in the second quarter
        lowest = lower_half
    ranges_are_in_lower_half = all(subnet.subnet_of(lower_half) for subnet in ip_ranges)  # True without any
    reaches_upper_half = pool == network.range and not ranges_are_in_lower_half
    if reaches_upper_half and channel.hosts.users(network):  # some host runs containers on the network
        return True
    return any(address in lowest for address in channel.hosts.held_elsewhere(network))
