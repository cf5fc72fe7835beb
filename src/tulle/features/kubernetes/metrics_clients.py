"""Decides who may read a node's metrics, which contain the names of pods, although the node may be public."""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_network

from tulle.mesh.peer_addresses import parse_ip_address
from tulle.resources.kubernetes import Node

_PRIVATE = (
    *map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "169.254.0.0/16")),
    *map(ip_network, ("fc00::/7", "fe80::/10")),
)


def is_inside_cluster(
    client: IPv4Address | IPv6Address, pods: IPv4Network | None, nodes: Iterable[Node]
) -> bool:
    """Whether an address is private, or belongs to a pod or a node."""
    if isinstance(client, IPv6Address):
        client = client.ipv4_mapped or client
    if client.is_loopback or any(client in subnet for subnet in (*_PRIVATE, *filter(None, [pods]))):
        return True
    addresses = (address for node in nodes for address in (*node.internal_ips, *node.external_ips))
    return client in map(parse_ip_address, addresses)
