"""A low-MTU router between the hosts of ``vxlan_lab``."""

import re

from lab import Container, Lab
from lab.machine import is_guest
from lab.wait import wait_until
from netns.vxlan_lab import Node

NARROW = 1300 if is_guest() else 1350
"""Only the tests' own kernels leave the containers less than 1280 bytes. On Linux 7.3, ping and UDP learn no
lower path MTU than that, whatever ``min_pmtu`` is; TCP does."""
OVERHEAD = 50
"""Outer IP, UDP, VXLAN and inner Ethernet headers."""


def learned_mtu(container: Container, number: int, prefix: str = "10.1.0.") -> int | None:
    """The path MTU that the container's kernel remembers for a destination."""
    shown = container.run("ip", "route", "get", f"{prefix}{number}").stdout
    found = re.search(r" mtu (\d+)", shown)
    return int(found[1]) if found else None


def insist(container: Container, number: int, size: int, prefix: str = "10.1.0.") -> None:
    """Send packets of that size which may not be fragmented, until the sender has learned better."""
    wait_until(
        lambda: (
            not container.pings(f"{prefix}{number}", size=size - 48, whole=True)
            and learned_mtu(container, number, prefix)
        )
    )


def speak_ipv6(containers: list[Container]) -> None:
    for number, container in enumerate(containers, 1):
        container.run("sysctl", "-qw", "net.ipv6.conf.tulle0.disable_ipv6=0")
        container.ip(f"address add fd00::{number}/64 dev tulle0 nodad")


def route_between(lab: Lab, one: Node, other: Node, mtu: int) -> None:
    """Put a router that lets only small packets through between two hosts, who keep their addresses."""
    router = lab.router("narrow", 200, "10.99.9.1/24")
    for which in ("all", "outside"):  # either of them is enough to send some
        router.run("sysctl", "-q", "-w", f"net.ipv4.conf.{which}.send_redirects=0")
    for node, peer in ((one, other), (other, one)):
        router.ip(f"route add {node.ip}/32 dev outside mtu lock {mtu}")
        node.host.ip(f"route add {peer.ip}/32 via 10.99.0.200")
