"""A container with ``ports`` waits for its redirect, so that has no avoidable requests."""

from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from unittest.mock import Mock, patch

from lab.namespace import Namespace
from tulle.host.containers import port_redirect_rules
from tulle.host.containers.port_redirect_plan import Redirect
from tulle.host.nftables import nft
from tulle.host.nftables.nfnetlink import DELTABLE
from tulle.networks.network import SHARED
from tulle.networks.port_ranges import port_ranges


def test_only_an_existing_table_is_deleted(host: Namespace) -> None:
    redirect = Redirect(1, 1, IPv4Address("172.18.0.2").packed, bytes(4), 0, bytes(6), 0)
    endpoint = Mock(network=SHARED, addresses=[IPv4Interface("10.32.0.2/12")])
    subnet, ports = IPv4Network("172.18.0.0/16"), port_ranges([("tcp", 80)])
    with patch.object(nft, "send", wraps=nft.send) as send:
        for _ in range(2):
            host.inside(lambda: port_redirect_rules.write(redirect, subnet, endpoint, ports))
    deletions = [sum(message.kind == DELTABLE for message in call.args[0]) for call in send.call_args_list]
    assert deletions == [0, 1]
    assert host.run("nft", "list", "ruleset").stdout.count("dnat") == 1
