"""Which routes of the host keep it from answering at a network's gateway address."""

from ipaddress import IPv4Address, IPv4Network
from unittest.mock import Mock

import pytest

from features.feature_rig import FeatureRig
from tulle.features.network_settings import gateway_addresses
from tulle.host.containers.veth import Wiring
from tulle.host.netlink import route_conflicts
from tulle.networks.network import HOST_ADDRESS, Network


@pytest.mark.parametrize(
    ("destination", "by_router", "answers"),
    [
        ("0.0.0.0/0", True, True),
        ("128.0.0.0/1", True, True),  # OpenVPN's default route
        ("172.16.0.0/12", True, True),
        ("172.18.9.0/24", True, True),
        ("172.18.0.0/24", True, False),
        ("172.16.0.0/12", False, False),
    ],
)
async def test_a_route_to_a_larger_network_yields(
    rig: FeatureRig, destination: str, by_router: bool, answers: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = Network(name="shop", subnet="172.18.0.0/16", labels={HOST_ADDRESS: "172.18.0.1"})
    rig.kernel.veths.add("web", "172.18.0.2/16", wiring=Wiring(network=network))
    route = route_conflicts.HostRoute(IPv4Network(destination), "tun0", by_router)
    monkeypatch.setattr(route_conflicts, "host_routes", lambda: [route])
    monkeypatch.setattr(
        gateway_addresses, "set_local_addresses", write := Mock(gateway_addresses.set_local_addresses)
    )
    await gateway_addresses.GatewayAddresses(rig.core)._reconcile()
    assert (IPv4Address("172.18.0.1") in write.call_args.args[1]) is answers
