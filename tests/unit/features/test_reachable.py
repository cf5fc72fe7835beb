"""Which containers the processes of a host reach."""

from ipaddress import IPv4Interface, IPv4Network
from unittest.mock import AsyncMock, Mock

import pytest

from tulle.features.host_access.reachable import ReachableContainers
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoint
from tulle.networks.network import Network


@pytest.mark.parametrize("ipv6", [False, True])
async def test_a_container_on_an_isolated_network_is_listed_by_its_ipv4_address(ipv6: bool) -> None:
    table, address = AsyncMock(addresses=set()), IPv4Interface("172.20.0.2/24")
    network = Network(name="shop", subnet=str(address.network))
    endpoint = Endpoint(Mock(), network, (address,), "", "eth0", "te1", 1, DOCKER_NETWORK, ipv6=ipv6)
    reachable = ReachableContainers(table, IPv4Network("10.32.0.0/12"), Mock(), list)
    reachable.routes_seen([])
    reachable.endpoint_changed(None, endpoint)
    await reachable._update()
    table.change.assert_awaited_once_with({int(address.ip)}, set())
