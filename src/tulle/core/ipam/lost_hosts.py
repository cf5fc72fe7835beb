"""Removes all hosts that have been unreachable for a given time (``host rm --unreachable-for``).

The time is measured on this daemon's monotonic clock, so no two hosts' clocks are compared, and a restart of
the daemon starts the count again. That can only make the command remove fewer hosts.
"""

import asyncio

import msgspec

from tulle.core.ipam.addresses import Addresses
from tulle.core.node.peer_probe import PortState, probe
from tulle.core.node.runner import now
from tulle.mesh.peername import PeerName, format_name
from tulle.node.hosts import Role
from tulle.node.node import Node


class LostHost(msgspec.Struct):
    """An unreachable host. ``addresses``: how many were freed. ``reason``: why it is kept.

    ``tokens``: the IDs of the join tokens that end with it. ``containers``: its last known containers.
    """

    name: str
    nickname: str
    unreachable_seconds: int
    addresses: int = 0
    reason: str = ""
    tokens: tuple[str, ...] = ()
    containers: tuple[str, ...] = ()


class LostHosts(msgspec.Struct, frozen=True):
    """Result of ``host rm --unreachable-for``. ``removed``: false if ``hosts`` were only listed."""

    removed: bool
    hosts: list[LostHost]
    kept: list[LostHost]


async def remove_lost_hosts(node: Node, addresses: Addresses, seconds: float, force: bool) -> LostHosts:
    """Remove the hosts that have been unreachable for ``seconds``, unless a probe shows that they may run.

    This host takes over their addresses. Without ``force``, they are only listed. The result also has the
    unreachable hosts that stay, each with its ``reason``. Raises UserError.
    """
    if node.members is not None:
        node.members.commands.require_permanent()

    async def examine(peer: PeerName, unreachable: float) -> LostHost:
        host = LostHost(format_name(peer), node.hosts[peer].name, int(unreachable))
        if node.hosts[peer].role is Role.EPHEMERAL:
            host.reason = "it is ephemeral, and removed automatically"
        elif unreachable < seconds:
            host.reason = "not unreachable for long enough"
        elif doubt := await _may_be_running(node, peer):
            host.reason = doubt
        elif _unreachable_for(node).get(peer, 0.0) < unreachable:  # the time was reset during the probe
            host.reason = "it has returned, or was removed, during the check"
        else:
            host.tokens, host.containers = addresses.tokens_of(peer), addresses.containers_of(peer)
            if force:
                host.addresses = (await addresses.takeover(host.name, force=True)).addresses
        return host

    lost = sorted(_unreachable_for(node).items())
    hosts = await asyncio.gather(*(examine(peer, unreachable) for peer, unreachable in lost))
    if force:
        await addresses.saved()
    return LostHosts(
        removed=force,
        hosts=[host for host in hosts if not host.reason],
        kept=[host for host in hosts if host.reason],
    )


async def _may_be_running(node: Node, peer: PeerName) -> str:
    """Why an unreachable host's containers may still run; "" if nothing indicates that.

    This probes the host itself, because the mesh may not be dialling it.
    """
    hosts = node.hosts
    # Its machine has responded to the mesh's last dial, or its kernel still forwards frames.
    if node.mesh.connector.table.host_responds(peer) or peer in node.without_daemon(now().mono):
        return "its machine still responds"
    address = hosts[peer].address
    if address is None:
        return "its address is not known here; check that it is off, and remove it by name"
    # If a reachable host has the address now, a response from there would say nothing about this host.
    was_replaced = any(hosts[other].address == address for other in hosts.others())
    if was_replaced:
        return ""
    state = await probe(address)
    return "" if state is PortState.SILENT else "its machine still responds"


def _unreachable_for(node: Node) -> dict[PeerName, float]:
    """For each unreachable member or owner of addresses, the seconds for which it has been unreachable.

    That is a lower bound: a host may have been unreachable before this daemon noticed it.
    """
    members = node.members.view.keys if node.members is not None else {}  # their host keys, by peer ID
    since = {peer: at for peer, at in node.datapath.missed_time.last_reached().items() if peer in members}
    if node.ipam is not None:
        since |= node.ipam.peers.absences.unreachable_owners  # when each was first seen as unreachable
    mono = now().mono
    return {peer: mono - at for peer, at in since.items()}
