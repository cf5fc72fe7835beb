"""Collects the addresses that network policies need and that Pod objects lack.

These are the addresses of nodes, and of *starting pods*: pods that are connected, but whose address the
kubelet has not reported yet. ``pod_announcer`` gossips the latter.
"""

from collections.abc import Mapping, Sequence

import msgspec

from tulle.features.kubernetes import registry
from tulle.mesh.peername import PeerName
from tulle.networks.ipv6 import with_prefix
from tulle.node.starting_pods import StartingPod
from tulle.resources.kubernetes import KeyValues
from tulle.resources.network_policy.known_nodes import NodeAddresses
from tulle.resources.network_policy.ruleset import Address


class PeerAddresses(msgspec.Struct, frozen=True):
    starting_pods: Mapping[tuple[str, str], StartingPod] = {}  # of other nodes, by node name and pod key
    nodes: NodeAddresses = {}  # the InternalIPs of each node, by its address on the pod network
    own_ips: tuple[Address, ...] = ()  # the InternalIPs of this node; none if its Node object is deleted
    node_names: Mapping[Address, str] = {}  # the name of the node that has each address


def peer_addresses(
    own_node: str,
    config_map: KeyValues,
    internal_ips: Mapping[str, tuple[Address, ...]],
    gossiped: Mapping[PeerName, Sequence[StartingPod]],
) -> PeerAddresses:
    """Combine the ConfigMap, the InternalIPs by Node name, and the starting pods that each peer has gossiped.

    A peer's gossip applies only to pods on its own Node, which is the Node that ``config_map`` lists for it.
    """
    announced = registry.announced_nodes(config_map)
    starting = {(node, pod.key): pod for peer, node in announced.items() for pod in gossiped.get(peer, ())}
    node_at = {
        ip: node for peer, node in announced.items() if (ip := registry.node_address(config_map, peer))
    }
    names = {address: node for node, addresses in internal_ips.items() for address in addresses}
    for ip, node in node_at.items():
        names[ip] = names[with_prefix(ip)] = node
    nodes = {ip: internal_ips.get(node, ()) for ip, node in node_at.items()}
    return PeerAddresses(starting, nodes, internal_ips.get(own_node, ()), names)
