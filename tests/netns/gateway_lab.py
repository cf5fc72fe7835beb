"""A host that is the default gateway of containers on several networks."""

from collections.abc import Awaitable, Callable
from ipaddress import IPv4Interface, IPv4Network
from typing import Any

import pytest

from lab.container import Container as Space
from lab.namespace import Namespace
from netns.support import MAC, Run, wait_for_links
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, attach
from tulle.host.firewall.default_gateway import Gateway, Routed
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER

RANGE, FRONT, BACK, INNER = map(IPv4Network, ("10.32.0.0/12", "10.32.0.0/16", "10.40.1.0/24", "10.40.2.0/24"))
ROUTED = Routed.of([FRONT, BACK], [INNER])
CONFIG = FirewallConfig(
    "tulle", resolver=DEFAULT_RESOLVER, gateway=Gateway("tulle", MAC, DEFAULT_RESOLVER, RANGE)
)
OUTSIDE = "192.168.7.2"
DOCKER_LIKE = """
table ip filter {
    chain DOCKER-USER { }
    chain FORWARD {
        type filter hook forward priority filter; policy drop;
        jump DOCKER-USER
        oifname "docker0" ct state related,established accept
    }
}
"""
Boxes = dict[str, Space]


@pytest.fixture
def boxes(run: Run, host: Namespace, wiring: VethConfig, make_container: Callable[[], Space]) -> Boxes:
    """Containers with the host as gateway: front, back and inner; and outside, a machine beside the host."""
    made = {}
    for name, address in (("front", "10.32.0.1/16"), ("back", "10.40.1.1/24"), ("inner", "10.40.2.1/24")):
        made[name] = make_container()
        run(attach(run(find_container(made[name].reference)), [IPv4Interface(address)], wiring))
        made[name].ip(f"route replace {DEFAULT_RESOLVER} dev tulle0")
        made[name].ip(f"route add default via {DEFAULT_RESOLVER} dev tulle0")
    made["outside"] = make_container()
    host.ip(f"link add wire type veth peer name wire netns {made['outside'].name}")
    host.ip("link set wire up", "addr add 192.168.7.1/24 dev wire", f"route add default via {OUTSIDE}")
    made["outside"].ip("link set wire up", f"addr add {OUTSIDE}/24 dev wire")
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    host.nft(DOCKER_LIKE)
    wait_for_links(host, *made.values())
    return made


def serve(
    run: Run, routed: Routed = ROUTED, during: Callable[[Firewall], Awaitable[Any]] | None = None
) -> None:
    """Be the gateway, do something, and leave all in place."""

    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        await firewall.set_routed(routed)
        if during is not None:
            await during(firewall)
        await firewall.stop()

    run(scenario())
