"""The ports that Docker has published at IPv6 addresses."""

from tulle.core.requests import Published
from tulle.runtimes.docker.client import EndpointSettings, NetworkSettings, PortBinding
from tulle.runtimes.docker.ipv6_ports import ipv6_ports

PORTS = {
    "25/tcp": [PortBinding("0.0.0.0", "2525"), PortBinding("::", "2525")],
    "80/tcp": None,
    "81/tcp": [PortBinding("::1", "81"), PortBinding("2001:db8::7", "81")],
    "82/sctp": [PortBinding("::", "82")],
    **{f"{number}/udp": [PortBinding("::", str(number))] for number in range(9990, 10010)},
}


def test_ranges_are_joined_and_what_the_kernel_cannot_forward_is_left_out() -> None:
    settings = NetworkSettings({"mail": EndpointSettings(ipv6_address="fd00::2")}, PORTS)
    assert set(ipv6_ports(settings)) == {
        Published(25, 2525, "::"),
        Published(81, 81, "2001:db8::7"),
        Published(9990, 9990, "::", "udp", 20),
    }


def test_a_container_without_enable_ipv6_stays_with_the_proxy() -> None:
    assert ipv6_ports(NetworkSettings({"mail": EndpointSettings()}, PORTS)) == ()
