import json
from ipaddress import IPv4Network

import msgspec
import pytest

from tulle.core.networks.schema import NetworkRequest
from tulle.errors import UserError
from tulle.networks.network import Network
from tulle.runtimes.netavark.networks import CreatedNetwork, is_same, network_request


def request(**given: object) -> NetworkRequest:
    """What tulle makes of a network with these properties in Podman."""
    return network_request(msgspec.json.decode(json.dumps({"name": "shop", **given}), type=CreatedNetwork))


def test_options_that_work() -> None:
    asked = request(
        subnets=[{"subnet": "10.9.0.0/24", "gateway": "10.9.0.1"}],
        options={"mtu": "1300", "isolate": "true", "tulle.multicast": "false"},
        labels={"team": "a"},
        ipv6_enabled=True,
        dns_enabled=False,  # from Podman's API for Docker
    )
    assert (asked.subnet, asked.gateway, asked.labels) == (IPv4Network("10.9.0.0/24"), "", {"team": "a"})
    made = Network(name="shop", subnet="10.9.0.0/24", options=dict(asked.options))
    assert (made.mtu, made.multicast, made.routed) == (1300, False, True)
    assert is_same(asked, made)
    assert is_same(request(), made), "what is left out may be anything"
    assert not is_same(request(options={"mtu": "1200"}), made)
    assert request(options={"mtu": "1500"}).options == {"com.docker.network.driver.mtu": "1500"}
    assert (
        Network(name="a", subnet="10.9.0.0/24", options={"com.docker.network.driver.mtu": "1500"}).mtu is None
    )


def test_default_deny_is_also_a_label_because_podman_compose_drops_options() -> None:
    assert request(labels={"tulle.closed": "true"}).options == {"tulle.closed": "true"}


def test_another_machine_as_gateway() -> None:
    asked = request(subnets=[{"subnet": "10.9.0.0/24", "gateway": "10.9.0.7"}])
    assert asked.gateway == "10.9.0.7"
    assert not Network(name="shop", subnet="10.9.0.0/24", gateway=asked.gateway).routed


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ({"subnets": [{"subnet": "10.9.0.0/24", "lease_range": {"start_ip": "10.9.0.9"}}]}, "--ip-range"),
        ({"subnets": [{"subnet": "fd00:9::/64"}]}, "IPv6"),
        ({"subnets": [{"subnet": "10.9.0.0/24"}, {"subnet": "10.9.1.0/24"}]}, "one --subnet"),
        ({"network_dns_servers": ["192.0.2.1"]}, "podman run --dns"),
        ({"ipam_options": {"driver": "dhcp"}}, "--ipam-driver"),
        ({"network_interface": "br7"}, "--interface-name"),
        ({"routes": [{"destination": "10.8.0.0/24", "gateway": "10.9.0.2"}]}, "--route"),
        ({"options": {"tulle.Closed": "true"}}, "did you mean tulle.closed"),
        ({"labels": {"tulle.Closed": "true"}}, "--label 'tulle.Closed'"),
        ({"labels": {"tulle.closed": "true"}, "options": {"tulle.closed": "false"}}, "differ"),
        ({"labels": {"tule.allow": "web"}}, "--label 'tule.allow'"),
        ({"options": {"vlan": "7"}}, "vlan=7"),
        ({"options": {"isolate": "false"}}, "isolate=false"),
    ],
)
def test_options_without_effect_are_refused(given: dict[str, object], named: str) -> None:
    with pytest.raises(UserError, match=named):
        request(**given)
