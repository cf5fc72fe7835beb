"""UDP port 6784 of other machines, for a masqueraded container on another bridge of a host."""

import socket

import pytest

from lab import Lab, Mode
from lab.saved_firewall import assert_loads_at_boot

pytestmark = [pytest.mark.gate, pytest.mark.mode(Mode.VXLAN)]

VXLAN = 6784
MASQUERADE = """table ip engine {
    chain post { type nat hook postrouting priority 100; ip saddr 192.168.1.0/24 masquerade; }
}"""


def test_other_services_are_reachable_but_no_hosts_tunnel_at_any_address(lab: Lab) -> None:
    (near, far), machine, container = lab.cluster(2), lab.host(), lab.container("container")
    near.ip(
        "link add apps up type bridge",
        f"link add veth1234567 master apps up type veth peer name eth0 netns {container.name}",
        "address add 192.168.1.1/24 dev apps",
    )
    container.ip(
        "link set eth0 up", "address add 192.168.1.2/24 dev eth0", "route add default via 192.168.1.1"
    )
    near.nft(MASQUERADE)
    near.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    with machine.socket() as service, container.socket() as client:
        service.bind(("", VXLAN))
        service.settimeout(20)
        client.sendto(b"request", (str(machine.address), VXLAN))
        assert service.recv(10) == b"request"

    floating = "10.99.0.222"
    far.ip(f"address add {floating}/24 dev eth0")
    with far.socket(kind=socket.SOCK_RAW, protocol=socket.IPPROTO_UDP) as tap, container.socket() as client:
        tap.bind((floating, 0))
        tap.settimeout(20)
        for payload in (bytes.fromhex("0800000000000100") + bytes(2000), b"no VXLAN"):  # in fragments
            client.sendto(payload, (floating, VXLAN))
        assert tap.recv(4096).endswith(b"no VXLAN")
    assert_loads_at_boot(near)
