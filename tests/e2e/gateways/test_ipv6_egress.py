"""Containers reach the internet over IPv6 through a host that has nothing else."""

import socket

import pytest

from e2e.cni_runtime import Runtime
from lab import Container, Host, Lab, Mode, wait_until
from lab.plugin_host import PluginHost

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

OUTSIDE = "2001:db8:99::1"
"""An address of another machine, to which the host has a default route."""
PORT = 8006


def source_seen(client: Container, server: Host) -> str:
    """Connect by TCP; returns the address that the server sees."""
    with (
        server.socket(socket.AF_INET6, socket.SOCK_STREAM) as listening,
        client.socket(socket.AF_INET6, socket.SOCK_STREAM) as sending,
    ):
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind((OUTSIDE, PORT))
        listening.listen()
        sending.connect((OUTSIDE, PORT))
        incoming, peer = listening.accept()
        incoming.close()
        return str(peer[0])


@pytest.mark.parametrize("lab", ["6"], indirect=True)
def test_containers_get_out_over_ipv6(lab: Lab) -> None:
    one, world = lab.host(kind=PluginHost), lab.host(kind=PluginHost)
    world.ip(f"address add {OUTSIDE}/128 dev lo")
    one.ip(f"route add default via {world.address}")
    one.launch()
    attached, closed = one.container("attached"), one.container("closed")
    attached.ip("link add other type bridge", "link set other up", "address add 172.17.0.2/16 dev other")
    attached.ip("route add default via 172.17.0.1")
    for box in (attached, closed):
        one.attach(box)
    assert source_seen(attached, world) == str(one.address)
    assert "default" not in closed.run("ip", "-6", "route").stdout, "it has no way out over IPv4 either"
    closed.ip(f"route add default via {one.tulle('daemon', 'expose').split()[0].partition('/')[0]}")
    one.attach(closed)
    assert source_seen(closed, world) == str(one.address)
    one.tulle("daemon", "hide")

    one.tulle("network", "create", "shop")
    one.tulle("network", "create", "--internal", "quiet")
    boxes = {network: one.container(f"on-{network or 'all'}") for network in ("", "shop", "quiet")}
    for number, (network, box) in enumerate(boxes.items()):
        wait_until(lambda: one.network(network), what="the network is installed")  # noqa: B023
        Runtime(one, network).call("ADD", box, f"box{number}")
    for network in ("", "shop"):
        assert source_seen(boxes[network], world) == str(one.address)
    assert not boxes["quiet"].pings(OUTSIDE, wait=1)

    for box in (boxes[""], attached):  # as an earlier version left them
        box.run("ip", "-6", "route", "delete", "default")
    one.kill()
    one.forget_state()
    one.relaunch()
    for box in (boxes[""], attached):
        wait_until(lambda: box.pings(OUTSIDE, wait=1), what="running containers get out")  # noqa: B023


@pytest.mark.parametrize("lab", ["6"], indirect=True)
def test_attached_containers_get_out_after_a_restart(lab: Lab) -> None:
    """Even if nothing else on the host needs a gateway."""
    one, world = lab.host(), lab.host()
    world.ip(f"address add {OUTSIDE}/128 dev lo")
    one.ip(f"route add default via {world.address}")
    one.launch()
    box = one.container("box")
    box.ip("link add other type bridge", "link set other up", "address add 172.17.0.2/16 dev other")
    box.ip("route add default via 172.17.0.1")
    one.attach(box)
    assert source_seen(box, world) == str(one.address)
    for _ in range(2):
        one.kill()
        one.relaunch()
        assert source_seen(box, world) == str(one.address)


@pytest.mark.parametrize("lab", ["6"], indirect=True)
def test_a_route_that_comes_with_a_new_bridge_gives_egress(lab: Lab) -> None:
    """The container had no egress when it was attached, so the host was no gateway until then."""
    one, world = lab.host(), lab.host()
    world.ip(f"address add {OUTSIDE}/128 dev lo")
    one.ip(f"route add default via {world.address}")
    one.launch()
    box = one.container("box")
    one.attach(box)
    box.ip("link add other type bridge", "link set other up", "address add 172.17.0.2/16 dev other")
    box.ip("route add default via 172.17.0.1")
    one.ip("link delete tulle")
    wait_until(lambda: box.pings(OUTSIDE, wait=1), what="the container gets out")
