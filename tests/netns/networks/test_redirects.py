"""ICMP redirects from the network cannot change a container's routes."""

import socket
import struct
from ipaddress import IPv4Address

import pytest

from lab import Container, Lab, wait_until
from netns.support import summed
from netns.vxlan_lab import full_mesh, make_nodes

ELSEWHERE, GATEWAY = "192.0.2.1", "10.1.0.77"


def header(source: str, target: str, length: int) -> bytes:
    """Of an IPv4 packet with ICMP; the kernel writes the checksum."""
    ends = socket.inet_aton(source) + socket.inet_aton(target)
    return struct.pack("!BBHHHBBH", 0x45, 0, 20 + length, 0, 0, 64, socket.IPPROTO_ICMP, 0) + ends


def redirect(by: Container, victim: str) -> None:
    """In the gateway's name: what you send elsewhere, send to me."""
    own = str(by.addresses()[0].ip)
    message = bytes([5, 1, 0, 0]) + IPv4Address(own).packed + header(victim, ELSEWHERE, 8) + bytes(8)
    with by.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as forging:
        forging.sendto(header(GATEWAY, victim, len(message)) + summed(message, 2), (victim, 0))


def sends_by(box: Container) -> str:
    return box.run("ip", "route", "get", ELSEWHERE).stdout.split()[2]


@pytest.mark.slow
@pytest.mark.parametrize("bypass", [True, False])
def test_redirects_are_not_passed_on(lab: Lab, bypass: bool) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    for node in nodes:
        node.path._configure(bypass=int(bypass))
    forger, far, near = nodes[0].container(), nodes[1].container(), nodes[0].container(9)
    for box, address in ((far, "10.1.0.2"), (near, "10.1.0.9")):
        box.ip(f"route add default via {GATEWAY} dev tulle0")
        wait_until(lambda box=box: box.pings("10.1.0.1"))
        for _ in range(3):
            redirect(forger, address)
        assert forger.pings(address)
        assert sends_by(box) == GATEWAY
