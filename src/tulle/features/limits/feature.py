"""Reports in ``tulle status`` when the cluster or this host reaches a fixed limit. The objects are counted
whenever the status is read.
"""

from collections.abc import Callable, Iterator, Sized
from typing import NamedTuple

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.core.node.runner import now
from tulle.datapath.multicast.record import MAX_GROUPS
from tulle.features.gateways.egress import MAX_GATEWAYS
from tulle.features.gateways.vpn import MAX_CLIENTS
from tulle.features.published_ports.port_status import MAX_PORTS
from tulle.host.firewall.source_routing import MAX_ADDRESSES
from tulle.membership.open_invitations import MAX_NUMBER as MAX_TOKENS
from tulle.membership.revocations import MAX_TOGETHER
from tulle.mesh.topology.topology import MAX_PEERS
from tulle.names.nameserver import MAX_ENTRIES
from tulle.networks.channel import MAX_NETWORKS
from tulle.networks.note_channel import MAX_NOTES
from tulle.node.node import Node
from tulle.problems import Code, Problem
from tulle.resources.channel import MAX_SETTINGS, Gateway
from tulle.resources.vpn import Client

MAX_ENDPOINTS = 1022
"""A Linux bridge has 1,023 ports, and the tunnel takes one."""

_REFUSED, _REMOVE = "further ones are refused", "remove those that are not needed"
_MOVE = "move containers to another host"


class Usage(NamedTuple):
    """How many objects of one kind exist, their limit, and what happens at the limit."""

    what: str
    used: int
    limit: int
    effect: str = _REFUSED
    remedy: str = _REMOVE


class Limits(Feature):
    def __init__(self, core: Core, ports: Callable[[], Sized]) -> None:
        """``ports`` returns the published ports."""
        self._core, self._ports = core, ports

    def problems(self) -> list[Problem]:
        return [
            Problem(
                Code.LIMIT_REACHED,
                f"the limit of {usage.what} is reached ({usage.used}, limit {usage.limit}),"
                f" so {usage.effect}",
                usage.remedy,
            )
            for usage in (*_of_cluster(self._core.runner.node, self._ports()), *_of_host(self._core))
            if usage.used >= usage.limit
        ]


def _of_cluster(node: Node, ports: Sized) -> Iterator[Usage]:
    yield Usage("hosts", len(node.mesh.peers()), MAX_PEERS, "further hosts are unreachable")
    yield Usage("ports, gateways, VPN clients and drains", len(node.settings.all()), MAX_SETTINGS)
    yield Usage("published ports", len(ports), MAX_PORTS)
    yield Usage("subnets with gateways", len(node.settings.of_kind(Gateway)), MAX_GATEWAYS)
    yield Usage("VPN clients", len(node.settings.of_kind(Client)), MAX_CLIENTS)
    if node.networks is not None:
        yield Usage("networks", len(node.networks.live), MAX_NETWORKS)
    if node.names is not None:
        yield Usage(
            "DNS records", node.names.record_count, MAX_ENTRIES, "new names of other hosts are ignored"
        )
    if node.members is not None:
        effect, remedy = "further ones may be ignored", "move the hosts to a new cluster"
        yield Usage("revocations", node.members.revocation_count, MAX_TOGETHER, effect, remedy)


def _of_host(core: Core) -> Iterator[Usage]:
    node, kernel = core.runner.node, core.kernel
    yield Usage("container interfaces", len(list(kernel.veths.endpoints)), MAX_ENDPOINTS, remedy=_MOVE)
    effect = "with more, this host receives all groups"
    yield Usage("multicast groups", node.multicast.channel.group_count, MAX_GROUPS, effect, _MOVE)
    effect = "at further addresses, replies of published ports take the main route"
    yield Usage("host addresses with source routing", kernel.published.source_routed, MAX_ADDRESSES, effect)
    if node.networks is not None:
        effect = "other hosts ignore further ones"
        yield Usage("advertised address blocks", node.networks.hosts.own_count, MAX_NOTES, effect, _MOVE)
    if node.members is not None:
        tokens = [
            token
            for token in node.members.commands.join_tokens(now())
            if token.creator == node.members.own.public
        ]
        yield Usage("open join tokens", len(tokens), MAX_TOKENS, remedy="cancel some with `tulle token rm`")
    if limit := core.options.conn_limit:
        links = len(node.mesh.peers()[node.mesh.self_name].connections)
        if links < len(node.mesh.peers()) - 1:  # the limit is harmless if all hosts have a link
            remedy = f"raise it with `tulle set --conn-limit {len(node.mesh.peers())}`"
            yield Usage("connections", links, limit, "other hosts are relayed", remedy)
