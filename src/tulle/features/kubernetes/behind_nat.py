"""Recognizes the nodes that connect through NAT, so that no other site can dial their address."""

from collections.abc import Iterable, Mapping

import msgspec

from tulle.features.kubernetes import installation
from tulle.mesh.peer_addresses import format_address
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.views import TargetState, TargetView
from tulle.names.short_names import some_of
from tulle.problems import Code, Problem
from tulle.report.schema import Report
from tulle.resources.kubernetes import Node

_WITHOUT_CONNECTION = "connecting", "retrying", "failed"


def private_targets(
    connected: Mapping[PeerName, Node], targets: Iterable[TargetView], topology: Iterable[PeerSummary]
) -> dict[str, str]:
    """The addresses that this node dials in vain, each with the name of its node. That node is connected,
    and other hosts see it at an address that is not its own."""
    failing = {
        target.target: target.address
        for target in targets
        if target.configured and target.failure and target.state is not TargetState.ESTABLISHED
    }
    candidates = {
        peer: (node, address)
        for peer, node in connected.items()
        if not node.metadata.annotations.peer_address and (address := failing.get(node.peer_address))
    }
    found = {}
    for host in topology if candidates else ():
        for connection in host.connections:
            if connection.name in candidates and not connection.outbound:
                node, address = candidates[connection.name]
                if connection.address.rpartition(":")[0].strip("[]") not in node.internal_ips:
                    found[format_address(address)] = node.key
    return found


def without_targets(report: Report, addresses: Iterable[str]) -> Report:
    """The dials continue, because a node of the same site succeeds with them."""
    hidden = set(addresses)
    connections = [
        connection
        for connection in report.router.connections
        if connection.address not in hidden or connection.state not in _WITHOUT_CONNECTION
    ]
    router = msgspec.structs.replace(report.router, connections=connections)
    return msgspec.structs.replace(report, router=router)


def suggestion(nodes: Iterable[str]) -> list[Problem]:
    if not (names := sorted(nodes)):
        return []
    return [
        Problem(
            Code.KUBE_NODE_BEHIND_NAT,
            f"NAT hides the InternalIP of {some_of(names)} from this node, so `kubectl logs`, `exec` and"
            " `top` may fail there",
            f"set {installation.nat_setting()}",
        )
    ]
