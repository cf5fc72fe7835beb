"""tulle's ports, for clients on other bridges of a host: containers, VMs and a LAN."""

import socket
import struct
from ipaddress import ip_address

import pytest

from lab import Host, Lab, Mode, Namespace, wait_until
from lab.reachability import TCP, UDP, Observer, Probe, Target
from lab.saved_firewall import assert_loads_at_boot

pytestmark = [pytest.mark.gate, pytest.mark.mode(Mode.VXLAN)]

RESOLVER, VXLAN, METRICS, API = "169.254.53.53", 6784, 6781, 6785
LIKE_DOCKER = """table ip engine {
    chain post { type nat hook postrouting priority 100; ip saddr 192.168.1.0/24 masquerade; }
    chain pre { type nat hook prerouting priority -100; udp dport 8080 dnat to 192.168.1.2; }
}"""


def plug(host: Host, client: Namespace, bridge: str, port: str, number: int) -> None:
    """Put a client at 192.168.NUMBER.2 behind a new bridge of the host."""
    host.ip(
        f"link add {bridge} up type bridge",
        f"link add {port} master {bridge} up type veth peer name eth0 netns {client.name}",
        f"address add 192.168.{number}.1/24 dev {bridge}",
    )
    client.ip(
        "link set eth0 up",
        f"address add 192.168.{number}.2/24 dev eth0",
        f"route add default via 192.168.{number}.1",
    )


def arrives(
    client: Namespace, server: Namespace, address: object, protocol: str, port: int, source: object = None
) -> bool:
    probe = Probe(Target(ip_address(str(address)), protocol, port), source and ip_address(str(source)))
    with Observer([server]) as observer:
        return bool(observer.probe(client, [probe]))


def test_a_bridges_ports_tell_containers_from_machines(lab: Lab) -> None:
    (host,) = lab.cluster(
        1, "--metrics-addr", f"0.0.0.0:{METRICS}", "--http-addr", f"0.0.0.0:{API}", "--insecure-listeners"
    )
    container, machine = lab.container("container"), lab.container("machine")
    plug(host, container, "apps", "veth1234567", 1)
    plug(host, machine, "br-lan", "eno2", 2)
    wait_until(lambda: arrives(machine, host, host.address, TCP, API), what="the LAN reaches the API")
    assert not any(arrives(machine, host, RESOLVER, protocol, 53) for protocol in (TCP, UDP))
    wait_until(lambda: arrives(container, host, RESOLVER, UDP, 53))
    wait_until(lambda: arrives(container, host, host.address, TCP, METRICS))
    assert not arrives(container, host, host.address, TCP, API)
    assert_loads_at_boot(host)


@pytest.mark.parametrize("destination", ["10.8.0.0/24", "default"])
def test_a_route_through_a_container_does_not_open_the_api(lab: Lab, destination: str) -> None:
    host, container, machine = lab.host(), lab.container("container"), lab.container("machine")
    plug(host, container, "br-vpn", "veth1234567", 1)
    plug(host, machine, "br-lan", "eno2", 2)
    host.ip(f"route replace {destination} via 192.168.1.2")
    host.launch("--http-addr", f"0.0.0.0:{API}", "--insecure-listeners")
    host.tulle("daemon", "expose")  # only a host that forwards for containers looks for uplinks
    wait_until(lambda: arrives(machine, host, host.address, TCP, API), what="the LAN reaches the API")
    assert not arrives(container, host, host.address, TCP, API)


def test_a_chosen_dns_address_serves_anybody(lab: Lab) -> None:
    (host,), machine = lab.cluster(1, "--dns-listen-address", "0.0.0.0"), lab.host()
    machine.ip("route add 169.254.0.0/16 dev eth0")
    for address in (host.address, RESOLVER):
        wait_until(lambda address=address: arrives(machine, host, address, UDP, 53))
    assert not arrives(machine, host, RESOLVER, UDP, 5354)


def test_no_container_passes_for_a_host_but_a_vm_is_one(lab: Lab) -> None:
    near, far = lab.make_hosts(2)
    container, vm = lab.container("container"), lab.host("vm", plugged=False)
    plug(near, container, "apps", "veth1234567", 1)
    plug(near, vm, "virbr0", "vnet0", 2)
    near.nft(LIKE_DOCKER)
    near.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.rp_filter=0")
    near.run("sysctl", "-qw", "net.ipv4.conf.apps.rp_filter=0")
    far.ip(f"route add 192.168.2.0/24 via {near.address}")
    vm.address = ip_address("192.168.2.2")
    lab.form_cluster([near, far, vm], "--trusted-subnets", "10.99.0.0/24,192.168.2.0/24")
    wait_until(lambda: arrives(vm, far, far.address, UDP, VXLAN), what="the VM's tunnel is routed")

    wait_until(lambda: container.pings(far.address), what="the container has egress")
    assert not arrives(container, far, far.address, UDP, VXLAN), "masqueraded"
    with container.socket() as server, far.socket(kind=socket.SOCK_RAW, protocol=socket.IPPROTO_UDP) as raw:
        server.bind(("", 8080))
        raw.sendto(struct.pack("!HHHH", VXLAN, 8080, 8, 0), (str(near.address), 0))
        assert server.recvfrom(1)[1] == (str(far.address), VXLAN)
    with Observer([far]) as observer:
        reply = Probe(Target(far.address, UDP, VXLAN), ip_address("192.168.1.2"), source_port=8080)
        assert not observer.probe(container, [reply]), "as the reply of a published port"
    container.ip(f"address add {vm.address}/32 dev lo")
    for host in (near, far):
        assert not arrives(container, host, host.address, UDP, VXLAN, source=vm.address), "forged"


def test_no_container_makes_a_proxy_reply_to_a_tunnel(lab: Lab) -> None:
    """Docker's proxy would send the container's reply to the forged client, from the host's address."""
    (host,), far, container = lab.cluster(1), lab.host(), lab.container("container")
    plug(host, container, "apps", "veth1234567", 1)
    host.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=2")  # systemd's default
    container.ip(f"address add {far.address}/32 dev lo")
    with host.socket() as proxy:
        proxy.bind(("", 8080))
        for source in (far.address, "192.168.1.2"):
            with container.socket() as client:
                client.bind((str(source), VXLAN))
                client.sendto(b"", ("192.168.1.1", 8080))
        assert proxy.recvfrom(1)[1] == ("192.168.1.2", VXLAN)
