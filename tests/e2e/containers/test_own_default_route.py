"""Sockets that bind a tulle address follow the container's own default route, as with Podman and CNI."""

import pytest

from lab import Container, Lab, wait_until

HOST = "169.254.53.53"


def route_from(box: Container, address: str) -> str:
    """The route of a socket that binds this address; "" without one. Sends no packet."""
    return box.run("ip", "route", "get", "198.51.100.1", "from", address, check=False).stdout


@pytest.mark.gate
def test_bound_sockets_follow_a_vpn_and_never_fall_back_to_the_host(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.tulle("network", "create", "back")
    box = host.container("box")
    first, second = (
        str(host.attach(box, *options)).partition("/")[0] for options in ([], ["--network=back"])
    )

    def both_use(path: str) -> bool:
        return all(path in route_from(box, address) for address in (first, second))

    box.ip(f"route add default via {HOST} dev tulle0 onlink")
    wait_until(lambda: " dev tulle1 " in route_from(box, second), what="replies keep their interface")
    assert " dev tulle0 " in route_from(box, first)

    host.stop()
    box.ip("tuntap add tun0 mode tun", "link set tun0 up", "route replace default dev tun0")
    assert both_use(" dev tun0 "), "a tunnel needs no daemon"
    host.relaunch()

    box.ip("route replace default via 10.32.9.9 dev tulle0")
    wait_until(lambda: both_use(" via 10.32.9.9 "), what="a VPN container gets the packets of both networks")

    box.ip("route delete default")
    assert not route_from(box, first) + route_from(box, second)
    assert box.pings(HOST)

    box.ip(f"route add default via {HOST} dev tulle0 onlink")
    wait_until(lambda: " dev tulle1 " in route_from(box, second), what="replies keep their interface again")
