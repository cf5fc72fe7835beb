"""The commands for egress gateways."""

from unittest.mock import AsyncMock, Mock

from tulle.features.gateways.earlier_routes import EarlierRoutes
from tulle.features.gateways.egress import EgressGateways
from tulle.networks.network import Network
from tulle.resources.channel import SettingsChannel

SHOP = Network(name="shop", subnet="10.65.0.0/24")


async def test_a_gateway_is_removed_by_the_network_id_that_added_it() -> None:
    node = Mock(settings=SettingsChannel(), networks=Mock(live={SHOP.id: SHOP}))
    runner, hosts, networks = (
        Mock(node=node, saved=AsyncMock()),
        Mock(find=lambda _: 2),
        Mock(get=lambda _: SHOP),
    )
    gateways = EgressGateways(runner, hosts, Mock(), networks, EarlierRoutes({}, None))
    await gateways.set("internet", ["h2"], SHOP.id)
    await gateways.remove("internet", SHOP.id)
    assert gateways.all() == []
