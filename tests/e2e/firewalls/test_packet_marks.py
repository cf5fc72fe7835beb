"""Packets of containers beside processes that recognize their own packets by marks."""

import json
import shutil
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from lab import Host, Lab, wait_until
from lab.container import Container

CNI = Path("/usr/lib/cni")
NETAVARK = Path("/usr/lib/podman/netavark")
PORT = 5000


def podman(host: Host, other: Container) -> None:
    """Publish a port as Podman does."""
    subnet = {"subnet": "10.88.0.0/16", "gateway": "10.88.0.1"}
    network = {
        "name": "podman",
        "id": "a" * 64,
        "driver": "bridge",
        "network_interface": "podman0",
        "subnets": [subnet],
        "ipv6_enabled": False,
        "internal": False,
        "dns_enabled": False,
        "ipam_options": {"driver": "host-local"},
    }
    port = {"container_port": 80, "host_ip": "", "host_port": 8080, "protocol": "tcp", "range": 1}
    settings = {
        "container_id": "b" * 64,
        "container_name": "web",
        "networks": {"podman": {"static_ips": ["10.88.0.2"], "interface_name": "eth0"}},
        "network_info": {"podman": network},
        "port_mappings": [port],
    }
    host.run(NETAVARK, "setup", other.path, text=json.dumps(settings))


def cni(host: Host, other: Container) -> None:
    """Publish a port as CNI's plugin ``portmap`` does."""
    settings = {
        "cniVersion": "0.4.0",
        "name": "net",
        "type": "portmap",
        "capabilities": {"portMappings": True},
        "runtimeConfig": {"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]},
        "prevResult": {"cniVersion": "0.4.0", "ips": [{"version": "4", "address": "10.88.0.2/16"}]},
    }
    variables = {"COMMAND": "ADD", "CONTAINERID": "web", "IFNAME": "eth0", "PATH": CNI, "NETNS": other.path}
    words = [f"CNI_{name}={value}" for name, value in variables.items()]
    host.run("env", *words, CNI / "portmap", text=json.dumps(settings))


def kubernetes(host: Host, _other: Container) -> None:
    """The rules with which kube-proxy masquerades, and drops, the packets with its marks."""
    host.nft("""
        table ip kube {
            chain post { type nat hook postrouting priority 100; meta mark & 0x4000 == 0x4000 masquerade; }
            chain out { type filter hook forward priority 0; meta mark & 0x8000 == 0x8000 drop; }
        }""")


@pytest.mark.parametrize("program", [podman, cni, kubernetes])
def test_a_routed_packet_keeps_its_source_address(
    lab: Lab, program: Callable[[Host, Container], None]
) -> None:
    needed = {podman: NETAVARK, cni: CNI / "portmap"}.get(program)
    if needed is not None and shutil.which(needed) is None:
        pytest.skip(f"needs {needed}")
    one, two = lab.cluster(2)
    outside = lab.host()
    box = two.container("box")
    address = two.attach(box)
    program(one, one.container("other"))
    gateway = one.tulle("daemon", "expose", "--without-masquerade").split()[0].partition("/")[0]
    box.ip(f"route add default via {gateway}")
    outside.ip(f"route add {address.network} via {one.address}")
    with outside.socket() as listening, box.socket() as sending:
        listening.bind((str(outside.address), PORT))
        listening.setblocking(False)

        def source() -> IPv4Address | None:
            sending.sendto(b"hello", (str(outside.address), PORT))
            try:
                return IPv4Address(listening.recvfrom(100)[1][0])
            except BlockingIOError:
                return None

        assert wait_until(source, what="a packet gets out") == address.ip
