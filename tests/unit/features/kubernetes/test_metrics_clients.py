from ipaddress import IPv4Network, ip_address

import msgspec
import pytest

from tulle.features.kubernetes.metrics_clients import is_inside_cluster
from tulle.resources.kubernetes import Node

pytestmark = pytest.mark.gate

ADDRESSES = [
    {"type": "ExternalIP", "address": "203.0.113.7"},
    {"type": "InternalIP", "address": "2001:db8::7"},
]
NODE = msgspec.convert({"metadata": {"name": "n1"}, "status": {"addresses": ADDRESSES}}, Node)
INSIDE = (
    "127.0.0.1",
    "192.168.1.5",
    "fd00::1",
    "198.18.0.9",
    "203.0.113.7",
    "::ffff:203.0.113.7",
    "2001:db8::7",
)


@pytest.mark.parametrize("client", [*INSIDE, "203.0.113.8", "::ffff:203.0.113.8", "2001:db8::8"])
def test_only_pods_nodes_and_private_addresses_read_metrics(client: str) -> None:
    assert is_inside_cluster(ip_address(client), IPv4Network("198.18.0.0/16"), [NODE]) == (client in INSIDE)
