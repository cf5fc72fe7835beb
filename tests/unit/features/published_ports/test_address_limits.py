"""Other hosts' ``--published-addresses`` come from their records, and from a request for 0.16."""

from ipaddress import IPv4Network
from unittest.mock import create_autospec

from features.feature_rig import FeatureRig
from tulle.core.node.rpc import Rpc
from tulle.features.published_ports.address_limits import OwnLimits, limits_of
from tulle.features.published_ports.port_status import OpenPorts
from tulle.mesh.peername import PeerName


async def test_only_hosts_without_the_option_in_their_record_are_asked() -> None:
    rig, rpc = FeatureRig(), create_autospec(Rpc, instance=True)
    rpc.call_each.side_effect = lambda peers, *_: dict.fromkeys(peers, "asked")
    subnets = [IPv4Network("192.0.2.0/24"), IPv4Network("10.0.0.1/32")]
    OwnLimits(rpc, rig.add_host(2).node, OpenPorts([], [], subnets), lambda: False)
    OwnLimits(rpc, rig.add_host(3).node, OpenPorts([], []), lambda: False)
    OwnLimits(rpc, rig.add_host(4).node, OpenPorts([], []), lambda: True)
    rig.add_host(5, "0.16.0")
    rig.world.pass_time(1)
    found = await limits_of(map(PeerName, range(2, 6)), rig.node, rpc)
    assert found == {2: "192.0.2.0/24,10.0.0.1/32", 3: "", 4: "asked", 5: "asked"}
