"""IPv6 between containers: each has an address beside its IPv4 address, on every network."""

import socket
from contextlib import suppress
from ipaddress import IPv6Address

import pytest

from lab import Container, Host, Lab, Mode, wait_until
from lab.wiretap import Wiretap

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

PORT = 8006
IPV6 = socket.htons(0x86DD)
"""A packet socket for one protocol gets only incoming frames."""


def ipv6(address: object) -> IPv6Address:
    """Written as users can write it."""
    return IPv6Address(f"fd74:756c:6c65::{address}")


def connect(client: Container, server: Container, address: IPv6Address) -> str:
    """Connect by TCP; returns the address that the server sees."""
    with (
        server.socket(socket.AF_INET6, socket.SOCK_STREAM) as listening,
        client.socket(socket.AF_INET6, socket.SOCK_STREAM) as sending,
    ):
        listening.bind(("::", PORT))
        listening.listen()
        listening.settimeout(20)
        sending.settimeout(20)
        sending.connect((str(address), PORT))
        incoming, peer = listening.accept()
        incoming.close()
        return str(peer[0])


def test_containers_find_and_reach_each_other(pair: list[Host]) -> None:
    one, two = pair
    client, server = one.container("client6"), two.container("server6")
    asker, address = one.attach(client).ip, two.attach(server, "--hostname", "six").ip
    assert client.pings(ipv6(address))
    wait_until(lambda: client.resolve_ipv6("six") == [ipv6(address)], what="the name has an IPv6 address")
    assert client.resolve("six") == [address]
    found = client.run("getent", "ahosts", "six").stdout.split()
    assert found[0] == str(address), "servers that listen on IPv4 only must stay reachable for all clients"
    assert str(ipv6(address)) in found
    client.ip("address add fd00:7::1/64 dev tulle0 nodad")  # not the source, as the server has no route back
    assert connect(client, server, ipv6(address)) == str(ipv6(asker))
    pointer = client.run("dig", "+short", f"@{client.resolver()}", "-x", str(ipv6(address))).stdout
    assert pointer == "six.tulle.internal.\n"
    for host in pair:  # also the containers that a daemon finds
        host.stop()
        host.relaunch()
    wait_until(lambda: client.resolve_ipv6("six") == [ipv6(address)], what="the name has it again")
    two.tulle("container", "detach", server.reference)
    wait_until(lambda: client.resolve_ipv6("six") == [])


def test_a_container_does_not_receive_its_own_announcement(pair: list[Host]) -> None:
    """The kernel would log "advertised our address", like an address conflict."""
    host = pair[0]
    box, neighbour = host.container("announced"), host.container("hearing")
    host.attach(neighbour)

    def announcements(wire: Wiretap) -> int:
        advertisements = [frame for frame in wire.frames if frame[20:21] + frame[54:55] == bytes([58, 136])]
        return sum(frame[0] & 1 and frame[62:78] == address.packed for frame in advertisements)

    with Wiretap(neighbour, "tulle0") as heard, box.socket(socket.AF_PACKET, socket.SOCK_RAW, IPV6) as own:
        address = ipv6(host.attach(box).ip)
        wait_until(lambda: announcements(heard), what="the other container gets the announcement")
        own.settimeout(0.2)
        with suppress(TimeoutError):
            while frame := own.recv(2000):
                assert (frame[54], frame[62:78]) != (136, address.packed)


def test_no_container_can_take_the_address_of_another(pair: list[Host]) -> None:
    one, two = pair
    client, victim, thief = one.container("client7"), two.container("victim"), one.container("thief")
    client_address, own = ipv6(one.attach(client).ip), ipv6(one.attach(thief).ip)
    address = ipv6(two.attach(victim).ip)
    thief.run("sysctl", "-qw", "net.ipv6.conf.tulle0.ndisc_notify=1")
    thief.ip(f"address add {address}/128 dev tulle0 nodad")
    client.ip("neighbour flush dev tulle0")
    assert client.pings(address)
    mac = victim.run("cat", "/sys/class/net/tulle0/address").stdout.strip()
    assert mac in client.run("ip", "neighbour", "show", str(address)).stdout
    for source, lost, wait in ((own, 0, 60), (address, 1, 2)):
        words = ("ping", "-c1", f"-w{wait}", "-I", str(source), str(client_address))
        ping = thief.run(*words, check=False, timeout=90)
        assert ping.returncode == lost, ping.stdout


def test_a_moved_address_is_announced(pair: list[Host]) -> None:
    """Their neighbour tables would point to the former container for half a minute."""
    one, two = pair
    client, former, new = one.container("client8"), two.container("former"), two.container("new")
    one.attach(client)
    interface = two.attach(former)
    assert client.pings(ipv6(interface.ip))
    two.tulle("container", "detach", former.reference)
    two.tulle("container", "attach", interface, new.reference)
    mac = new.run("cat", "/sys/class/net/tulle0/address").stdout.strip()
    told = ("ip", "neighbour", "show", str(ipv6(interface.ip)))
    wait_until(lambda: mac in client.run(*told).stdout, what="the client knows it without asking")
    assert client.pings(ipv6(interface.ip))


def test_isolated_networks_do_not_reach_each_other(pair: list[Host]) -> None:
    one, two = pair
    found = {}
    for network in ("shop6", "blog6"):
        one.tulle("network", "create", network)
        wait_until(lambda: network in two.tulle("network", "ls"))  # noqa: B023
        for host in pair:
            box = host.container(f"{network}{host.short}")
            arguments = ("--network", network, "--hostname", host.short, box.reference)
            found[network, host] = box, ipv6(host.tulle("container", "attach", *arguments).strip())
    client, own = found["shop6", one]
    _, friend = found["shop6", two]
    for stranger in (found["blog6", one][1], found["blog6", two][1]):
        assert not client.pings(stranger, wait=1)
        client.ip(f"route add {stranger} dev tulle0")
        assert not client.pings(stranger, wait=1)
    assert client.pings(friend)
    wait_until(lambda: client.resolve_ipv6(two.short) == [friend], what="the name on its network")
    assert client.resolve_ipv6(f"{two.short}.blog6.tulle.internal") == []
    assert own != friend


def test_a_host_without_ipv6_works_as_before(lab: Lab) -> None:
    one, without = lab.make_hosts(2)
    without.run("sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1")
    one.launch()
    without.launch(one)
    lab.wait_connected([one, without])
    here, there = one.container("here"), without.container("there")
    first, second = one.attach(here).ip, without.attach(there).ip
    wait_until(lambda: here.resolve(there.name) == [second] and there.resolve(here.name) == [first])
    assert here.resolve_ipv6(here.name) == [ipv6(first)]
    assert here.resolve_ipv6(there.name) == there.resolve_ipv6(here.name) == []
    assert here.pings(second)
    assert "fd74" not in there.run("ip", "-6", "address").stdout
