"""Recognizes the nodes behind NAT, which nodes in other sites cannot dial.

Nodes dial each other's ``peer_address``: the InternalIP, unless the annotation ``tulle/peer-address``
specifies another address. A node behind NAT connects outwards instead. So the failed attempts to dial it are
harmless, and the status report omits them.
"""

from collections.abc import Iterable, Mapping

import msgspec

from tulle.features.kubernetes import installation
from tulle.mesh.peer_addresses import format_address, split_port
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.views import LinkView, TargetState, TargetView
from tulle.problems import Code, Problem
from tulle.report.schema import Report
from tulle.resources.kubernetes import Node
from tulle.text import some_of

_WITHOUT_CONNECTION = "connecting", "retrying", "failed"


def private_targets(
    connected: Mapping[PeerName, Node], targets: Iterable[TargetView], topology: Iterable[PeerSummary]
) -> dict[str, str]:
    """The InternalIPs that NAT hides, as ADDRESS:PORT, each with the name of its node.

    A node is taken to be behind NAT if dialling its InternalIP fails although the node is connected, and some
    host sees it at another address.

    ``connected``: the Kubernetes node of each connected peer. A view's ``target`` is the configured text,
    here a node's ``peer_address``, and its ``address`` is the IP address and port that are dialled for it.
    """
    failing = {  # the resolved address of each configured target that cannot be dialled
        target.target: target.address
        for target in targets
        if target.configured and target.failure and target.state is not TargetState.ESTABLISHED
    }
    candidates = {  # the connected nodes whose InternalIP is such a target
        peer: (node, address)
        for peer, node in connected.items()
        if not node.metadata.annotations.peer_address and (address := failing.get(node.peer_address))
    }
    found = {}  # the candidates that some host sees at another address than their InternalIPs
    for host in topology if candidates else ():
        for connection in host.connections:
            if connection.name in candidates:
                node, address = candidates[connection.name]
                seen_ip = split_port(connection.address)[0]
                if seen_ip not in node.internal_ips:
                    found[format_address(address)] = node.key
    return found


def bypassed_annotations(
    connected: Mapping[PeerName, Node], targets: Iterable[TargetView], links: Iterable[LinkView]
) -> set[str]:
    """The annotated addresses, as ADDRESS:PORT, of the nodes that are connected at their InternalIP instead.

    Such a node is in this node's LAN, where its public ``tulle/peer-address`` would need hairpin NAT.
    """
    annotations = {
        node.metadata.annotations.peer_address
        for link in links
        if link.peer and (node := connected.get(link.peer)) and link.remote[0] in node.internal_ips
    }
    return {format_address(view.address) for view in targets if view.address and view.target in annotations}


def without_targets(report: Report, addresses: Iterable[str]) -> Report:
    """The report without the failed attempts to dial these addresses.

    The mesh keeps dialling them, because they may turn out to be in this node's site.
    """
    hidden = set(addresses)
    connections = [
        connection
        for connection in report.router.connections
        if connection.address not in hidden or connection.state not in _WITHOUT_CONNECTION
    ]
    router = msgspec.structs.replace(report.router, connections=connections)
    return msgspec.structs.replace(report, router=router)


def suggestion(nodes: Iterable[str]) -> list[Problem]:
    """A problem that suggests ``--nodes-behind-nat``, unless ``nodes``, those behind NAT, is empty."""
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
