"""Exposing the host on the container network, and hiding it again."""

import subprocess

import pytest

from lab import Host, Lab, Mode, wait_until
from lab.reach import ANSWERED, Echo, attempt, is_allowed


def exposed_address(host: Host, *arguments: str) -> str:
    return host.tulle("daemon", "expose", *arguments).split()[0].partition("/")[0]


def test_an_exposed_host_is_reached_and_reaches(pair: list[Host]) -> None:
    one, two = pair
    box = two.container("visitor")
    theirs = two.attach(box).ip
    address = exposed_address(one, "-h", "gate.tulle.internal")
    wait_until(lambda: box.pings(address), what="the container reaches the host")
    assert one.run("ping", "-c", "1", "-W", "60", str(theirs), timeout=90).returncode == 0
    wait_until(lambda: two.knows("gate"), what="the host has a name")
    one.tulle("daemon", "hide")
    assert not box.pings(address, wait=1)
    wait_until(lambda: not two.knows("gate"), what="the name is gone")


def test_an_exposed_host_does_not_connect_subnets_and_bridges(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch("--password", "secret")
    two.launch("--password", "secret", "--http-addr", "0.0.0.0:8081", "--insecure-listeners", one)
    lab.wait_connected([one, two])
    here, there, docker = (one.container(name) for name in ("here", "there", "docker"))
    target = one.attach(there, "net:10.32.5.0/24").ip
    one.attach(here, "net:10.32.4.0/24")
    for box, subnet in ((here, "net:10.32.4.0/24"), (there, "net:10.32.5.0/24")):
        box.ip(f"route add default via {exposed_address(one, subnet)}")
    one.ip("link add docker0 type bridge", "address add 172.17.0.1/16 dev docker0", "link set docker0 up")
    one.ip(f"link add cable master docker0 up type veth peer name eth0 netns {docker.name}")
    docker.ip("address add 172.17.0.2/16 dev eth0", "link set eth0 up", "route add default via 172.17.0.1")
    assert docker.pings(one.address)
    assert wait_until(lambda: here.pings(two.address), what="masqueraded out")
    assert not here.pings(target, wait=1)
    assert not docker.pings(target, wait=1)
    reach = ("bash", "-c", f"</dev/tcp/{two.address}/8081")
    assert one.run("timeout", "60", *reach, timeout=90).returncode == 0
    wait_until(lambda: here.run("timeout", "5", *reach, check=False).returncode, what="no way to its API")


def test_a_client_behind_one_exposed_host_reaches_another(lab: Lab) -> None:
    near, far = lab.cluster(2)
    router, server = (exposed_address(host, "--without-masquerade", "--forward") for host in (near, far))
    client = lab.container("client")
    near.ip(f"link add lan up type veth peer name eth0 netns {client.name}")
    near.ip("address add 192.168.77.1/24 dev lan")
    near.run("sysctl", "-w", "net.ipv4.ip_forward=1")
    client.ip(
        "address add 192.168.77.2/24 dev eth0", "link set eth0 up", "route add default via 192.168.77.1"
    )
    far.ip(f"route add 192.168.77.0/24 via {router}")
    with Echo(far, 8080):
        wait_until(lambda: attempt(client, server, 8080, wait=2) == ANSWERED, what="the far host responds")


@pytest.mark.gate
def test_the_lan_reaches_containers_only_with_forward(lab: Lab) -> None:
    (host,), neighbour = lab.cluster(1), lab.host()
    db = host.container("db")
    address = host.attach(db, "--hostname", "db")
    neighbour.ip(f"route add {address.network} via {host.address}")
    db.ip(f"route add default via {exposed_address(host, '--forward')}")
    with Echo(db, 5432), Echo(neighbour, 80):
        assert is_allowed(neighbour, address.ip, 5432)
        exposed_address(host)
        host.tulle("port", "add", "5432", "db")
        for _ in range(2):
            assert is_allowed(db, neighbour.address, 80)
            assert is_allowed(neighbour, host.address, 5432)
            assert attempt(neighbour, address.ip, 5432) != ANSWERED
            host.stop()
            host.relaunch()


def test_addresses_that_cannot_be_exposed(pair: list[Host]) -> None:
    one, two = pair
    taken = one.attach(one.container("taken"))
    outside = two.attach(two.container("outside"), "10.3.0.5/24")
    for address in (
        outside,
        f"{two.address}/24",
        f"{two.address}/32",
        "169.254.53.53/16",
        "10.2.1.1/0",
        taken,
    ):
        assert str(address).partition("/")[0] in one.refuses("daemon", "expose", address).stderr


def test_an_exposed_host_gives_containers_egress(lab: Lab) -> None:
    one, outside = lab.make_hosts(2)
    one.launch()
    one.run("sysctl", "-q", "-w", "net.ipv4.ip_forward=1")
    box = one.container("traveller")
    one.attach(box)
    address = exposed_address(one)
    box.ip(f"route add default via {address}")
    assert wait_until(lambda: box.pings(outside.address), what="masqueraded out")


def test_replies_may_arrive_by_several_interfaces(pair: list[Host], lab: Lab) -> None:
    one, two = pair
    one.run("sysctl", "-q", "-w", "net.ipv4.ip_forward=1")
    box, pings = two.container("traveller"), []
    two.attach(box)
    box.ip(f"route add default via {exposed_address(one)}")
    for number, name in enumerate(("printer", "camera"), 8):
        machine, address = lab.container(name), f"192.168.{number}.10"
        one.ip(
            f"link add {name} type veth peer name eth0 netns {machine.name}",
            f"address add 192.168.{number}.1/24 dev {name}",
            f"link set {name} up",
        )
        machine.ip(f"address add {address}/24 dev eth0", "link set eth0 up")
        wait_until(lambda address=address: box.pings(address), what="one alone answers")
        pings.append(("ping", "-n", "-i", "0.1", "-c", "20", "-W", "20", address))
    at_once = [box.start(*ping, output=subprocess.PIPE) for ping in pings]
    answers = [process.communicate(timeout=120)[0].count("bytes from") for process in at_once]
    assert min(answers) > 15
    one.tulle("daemon", "hide")


def test_an_address_that_is_added_by_hand_works_like_an_exposed_one(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    box = one.container("box")
    one.attach(box)
    one.ip("addr add 10.47.0.1/12 dev tulle")
    wait_until(lambda: box.pings("10.47.0.1"), what="the container reaches the host")
    one.ip("addr del 10.47.0.1/12 dev tulle")
    rules = ("nft", "list", "table", "inet", "tulle")
    wait_until(lambda: "nothing else over IPv4" in one.run(*rules).stdout, what="it is closed again")


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_exposed_addresses_survive_the_daemon(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    box = one.container("box")
    one.attach(box)
    address = exposed_address(one)
    one.kill()
    assert box.pings(address)
    one.relaunch()
    assert box.pings(address)
    assert address in one.tulle("ps")


def test_addresses_name_and_masquerading_survive_a_reboot(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.tulle("daemon", "expose", "-h", "gate")
    host.tulle("daemon", "expose", "--without-masquerade", "10.2.0.1/24", "10.3.0.1/24")
    host.tulle("daemon", "hide", "10.3.0.1/24")
    before = host.json("ps"), host.knows("gate")
    host.reboot()
    host.relaunch()
    assert (host.json("ps"), host.knows("gate")) == before
