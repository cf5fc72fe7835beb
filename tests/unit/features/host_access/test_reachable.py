"""Which containers the processes of a host reach."""

from ipaddress import IPv4Interface, IPv4Network
from unittest.mock import AsyncMock

import pytest

from testlib.stand_ins import UNUSED
from tulle.features.host_access.reachable import ReachableContainers
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoint
from tulle.networks.network import Network


@pytest.mark.parametrize("ipv6", [False, True])
async def test_a_container_on_an_isolated_network_is_listed_by_its_ipv4_address(ipv6: bool) -> None:
    table, address = AsyncMock(addresses=set()), IPv4Interface("172.20.0.2/24")
    network = Network(name="shop", subnet=str(address.network))
    endpoint = Endpoint(UNUSED, network, (address,), "", "eth0", "te1", 1, DOCKER_NETWORK, ipv6=ipv6)
    reachable = ReachableContainers(table, IPv4Network("10.32.0.0/12"), UNUSED, list)
    reachable.routes_seen([])
    reachable.endpoint_changed(None, endpoint)
    await reachable._update()
    table.change.assert_awaited_once_with({int(address.ip)}, set())


async def test_a_start_or_a_stop_does_not_list_the_routes_of_all() -> None:
    table, network = AsyncMock(addresses=set()), Network(name="shop", subnet="172.20.0.0/24")
    table.change.side_effect = lambda reached, _gone: table.addresses.update(reached)
    reachable = ReachableContainers(table, IPv4Network("10.32.0.0/12"), UNUSED, list)
    reachable.routes_seen([])
    for number in range(2, 12):
        address = IPv4Interface(f"172.20.0.{number}/24")
        endpoint = Endpoint(UNUSED, network, (address,), "", "", "", 1, DOCKER_NETWORK)
        reachable.endpoint_changed(None, endpoint)
        await reachable._update()
    table.addresses.remove(int(address.ip))
    reachable.endpoint_changed(endpoint, None)
    await reachable._update()
    assert (table.route.await_count, table.change_routes.await_count) == (1, 10)
    table.change_routes.assert_awaited_with(set(), {int(address.ip)})
    reachable.routes_seen([])
    await reachable._update()
    table.route.assert_awaited_with(table.addresses)
