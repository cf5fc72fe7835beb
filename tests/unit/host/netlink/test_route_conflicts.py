from ipaddress import IPv4Network

import pytest

from tulle.errors import UserError
from tulle.host.netlink import route_conflicts
from tulle.host.netlink.route_conflicts import HostRoute, check_subnet, find_overlap

RANGE = IPv4Network("10.32.0.0/12")


def route(network: str) -> HostRoute:
    return HostRoute(IPv4Network(network), "eth1")


@pytest.mark.parametrize("network", ["10.0.0.0/8", "10.32.0.0/12", "10.40.7.0/24", "10.47.255.255/32"])
def test_an_overlapping_route_is_reported_with_its_device(network: str) -> None:
    problem = find_overlap(RANGE, [route("192.168.0.0/16"), route(network)])
    assert problem
    assert "10.32.0.0/12" in problem
    assert network in problem
    assert "eth1" in problem


@pytest.mark.parametrize("network", ["0.0.0.0/0", "10.48.0.0/12", "10.31.255.0/24", "192.168.0.0/16"])
def test_other_routes_are_no_problem(network: str) -> None:
    assert find_overlap(RANGE, [route(network)]) is None


async def test_a_network_may_be_inside_a_route_through_a_router(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hosts of a company often have a route for all private addresses."""
    subnet = IPv4Network("10.9.0.0/24")
    for network, by_router, allowed in (
        ("10.0.0.0/8", True, True),
        ("10.0.0.0/8", False, False),
        ("10.9.0.0/24", True, False),
        ("10.9.0.7/32", True, False),
    ):
        found = HostRoute(IPv4Network(network), "eth1", by_router)
        monkeypatch.setattr(route_conflicts, "host_routes", lambda found=found: [found])
        if allowed:
            await check_subnet(subnet, "tulle")
        else:
            with pytest.raises(UserError, match="through eth1"):
                await check_subnet(subnet, "tulle")
