"""The commands for egress gateways."""

from features.feature_rig import FeatureRig
from testlib.stand_ins import UNUSED
from tulle.features.gateways.earlier_routes import EarlierRoutes
from tulle.features.gateways.egress import EgressGateways
from tulle.features.gateways.hosts import GatewayHosts
from tulle.networks.network import Network

SHOP = Network(name="shop", subnet="10.65.0.0/24")


async def test_a_gateway_is_removed_by_the_network_id_that_added_it(rig: FeatureRig) -> None:
    rig.node.networks.create(SHOP, rig.world.now)
    hosts = GatewayHosts(rig.node)
    earlier = EarlierRoutes(rig.node, hosts, {}, None)
    gateways = EgressGateways(rig.runner, hosts, UNUSED, rig.core.networks, earlier)
    await gateways.set("internet", ["h1"], SHOP.id)
    await gateways.remove("internet", SHOP.id)
    assert gateways.all() == []
