"""Isolated networks for containers that are namespaces, and address ownership on the shared network."""

import json
import socket

import pytest

from lab import Container, Lab, Mode, wait_until
from lab.address_space import wait_for_address_space
from testlib.network_numbers import two_with_one_number


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_a_network_exists_on_all_hosts_and_is_isolated_from_the_others(lab: Lab) -> None:
    one, two = lab.cluster(2)
    one.ip("address add 10.77.0.1/16 dev lo")
    refused = one.refuses("network", "create", "--subnet", "10.77.3.0/24", "shop").stderr
    assert "this host reaches 10.77.0.0/16 through lo" in refused
    for name in ("tulle", "default"):
        assert "choose another name" in one.refuses("network", "create", name).stderr
    subnet = one.tulle("network", "create", "shop").strip()
    two.tulle("network", "create", "blog")
    wait_until(lambda: "blog" in one.tulle("network", "ls") and "shop" in two.tulle("network", "ls"))
    assert one.tulle("network", "ls") == two.tulle("network", "ls")
    assert subnet in two.tulle("network", "ls")
    db, app = one.container("db"), two.container("app")
    other, both = two.container("db2"), one.container("both")
    in_shop = one.tulle("container", "attach", "--network", "shop", "--hostname", "db", db.reference).strip()
    asker = two.tulle("container", "attach", "--network", "shop", app.reference).strip()
    in_blog = two.tulle(
        "container", "attach", "--network", "blog", "--hostname", "db", other.reference
    ).strip()
    assert len({in_shop, asker, in_blog}) == 3
    wait_until(lambda: [str(found) for found in app.resolve("db")] == [in_shop], what="app finds its db")
    assert [str(found) for found in app.resolve("db.shop.tulle.internal")] == [in_shop]
    assert app.resolve("db.blog.tulle.internal") == []
    assert app.pings(in_shop)
    assert not app.pings(in_blog, wait=1)
    assert one.tulle("container", "detach", db.reference) == ""  # it is not on the shared network
    for network in ("shop", "blog"):
        one.tulle("container", "attach", "--network", network, both.reference)
    shared = one.tulle("container", "attach", both.reference).strip()
    assert both.pings(in_shop)
    assert both.pings(in_blog)
    assert not app.pings(shared, wait=1)
    for name, address in (("db", in_blog), ("db.shop", in_shop)):  # the first network by name answers
        wait_until(lambda name=name, address=address: list(map(str, both.resolve(name))) == [address])

    assert one.report()["IPAM"]["ActiveIPs"] == 4
    held = {each["containerid"]: each["addrs"] for each in json.loads(one.http("GET", "/ip")[1])["owned"]}
    assert [found.partition("/")[0] for found in held[db.reference]] == [in_shop]
    assert len(held[both.reference]) == 3

    shown = one.json("network", "inspect", "shop")
    assert shown["containers"][db.reference] == in_shop
    assert "in use" in one.refuses("network", "rm", "shop").stderr
    two.stop()
    assert app.pings(in_shop)
    assert not app.pings(in_blog, wait=1)
    two.relaunch()
    wait_until(lambda: [str(found) for found in app.resolve("db")] == [in_shop])
    for host, container, network in (
        (one, db, "shop"),
        (one, both, "shop"),
        (two, app, "shop"),
        (two, other, "blog"),
        (one, both, "blog"),
    ):
        assert host.tulle("container", "detach", "--network", network, container.reference)
    for host in (one, two):
        wait_until(lambda: not any(each["hosts"] for each in host.json("network", "ls")["networks"]))  # noqa: B023
    one.tulle("network", "rm", "shop", "blog")
    wait_until(lambda: two.json("network", "ls") == {"networks": []})


def test_a_network_has_addresses_on_each_side_of_a_partition(lab: Lab) -> None:
    """Also where nobody owns a part of the range that stands for the upper half of its subnet."""
    one, two = lab.cluster(2)
    for host in (one, two):
        host.attach(host.container("first"))
    wait_for_address_space([one, two])
    lab.partition([one], [two])
    names = [f"n{number}" for number in range(3)]
    found = set[str]()
    for host in (one, two):
        member = host.container("member")
        for name in names:
            host.tulle("network", "create", name)
            found.add(host.tulle("container", "attach", "--network", name, member.reference).strip())
        for name in names[1:]:
            host.tulle("container", "detach", "--network", name, member.reference)
        assert host.report()["IPAM"]["ActiveIPs"] == 2
    assert len(found) == 2 * len(names)
    lab.heal()
    for host in (one, two):
        wait_until(lambda host=host: len(host.json("network", "inspect", "n0")["hosts"]) == 2)
    wait_until(lambda: one.tulle("network", "ls") == two.tulle("network", "ls"), what="both know the same")


@pytest.mark.mode(Mode.BARE)  # with IPv6 on request, the networks have other IDs
def test_networks_that_got_one_number_during_a_partition_are_apart_afterwards(lab: Lab) -> None:
    """One of them gets another number, while its containers run and their connections go on."""
    one, two = lab.cluster(2)
    one.attach(one.container("first"))
    wait_for_address_space([one, two])
    lab.partition([one], [two])
    kept, renumbered = two_with_one_number()
    two.tulle("network", "create", "--subnet", kept.subnet, kept.name)
    one.tulle("network", "create", "--subnet", renumbered.subnet, renumbered.name)
    server, client = one.container("server"), one.container("client")
    address, _ = (
        one.tulle("container", "attach", "--network", renumbered.name, member.reference).strip()
        for member in (server, client)
    )
    before = {member: _mac(member) for member in (server, client)}
    with server.socket(socket.AF_INET, socket.SOCK_STREAM) as listener:
        listener.bind((address, 80))
        listener.listen()
        with client.socket(socket.AF_INET, socket.SOCK_STREAM) as there:
            there.connect((address, 80))
            here, _ = listener.accept()
            with here:
                lab.heal()
                wait_until(
                    lambda: all(_mac(member) != mac for member, mac in before.items()),
                    60,
                    "the containers have new MAC addresses",
                )
                there.sendall(b"still here")
                here.settimeout(60)
                assert here.recv(100) == b"still here"
    wait_until(lambda: renumbered.name in two.tulle("network", "ls"), what="the network is on both hosts")
    late = two.container("late")
    two.tulle("container", "attach", "--network", renumbered.name, late.reference)
    wait_until(lambda: late.pings(address), what="a ping on the network with another number")
    one.kill()
    one.relaunch()
    assert len(one.json("network", "inspect", renumbered.name)["containers"]) == 2


def _mac(container: Container) -> str:
    """That of its only interface."""
    shown = container.run("ip", "-brief", "link", "show", "type", "veth").stdout
    return shown.split()[2]


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_an_address_on_the_shared_network_belongs_to_one_container(lab: Lab) -> None:
    one, two = lab.cluster(2)
    db, client, thief = one.container("db"), two.container("client"), two.container("thief")
    address = one.attach(db).ip
    host = one.tulle("daemon", "expose").strip()
    for container in (client, thief):
        two.attach(container)
    for stolen in (str(address), host):
        wait_until(lambda: not _steals(thief, client, stolen), what="the other host knows it")  # noqa: B023
        assert not _steals(thief, client, stolen)
    thief.ip(f"address add {address}/32 dev tulle0")
    assert client.pings(address)

    reserved = "10.32.200.200"  # as documented for keepalived
    assert one.http("PUT", f"/ip/keepalived/{reserved}/12")[0] == 204
    thief.ip(f"address add {reserved}/32 dev tulle0")
    assert client.pings(reserved)
    thief.ip(f"address delete {reserved}/32 dev tulle0")
    db.ip(f"address add {reserved}/32 dev tulle0")
    wait_until(lambda: _steals(db, client, reserved), what="an address that was released for all")
    two.kill()
    assert not _steals(thief, client, str(address))
    one.tulle("container", "detach", db.reference)
    two.relaunch()
    wait_until(lambda: _steals(thief, client, str(address)), what="a free address can be used")


def _steals(thief: Container, client: Container, address: str) -> bool:
    """Whether one ARP packet makes the client send there what is for this address."""
    client.run("ip", "neighbour", "flush", "dev", "tulle0")
    client.pings(address, wait=1)
    mac = bytes.fromhex(_mac(thief).replace(":", ""))
    ip = socket.inet_aton(address)
    with thief.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.bind(("tulle0", 0))
        reply = bytes.fromhex("08060001080006040002") + mac + ip + b"\xff" * 6 + ip
        wire.send(b"\xff" * 6 + mac + reply)
        wire.send(b"\xff" * 6 + mac + reply)
    client.pings(address, wait=1)
    return mac.hex(":") in client.run("ip", "neighbour", "show", address).stdout


def test_the_shared_network_keeps_out_of_a_subnet_inside_its_range(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.tulle("network", "create", "--subnet", "10.32.0.0/24", "within")
    inside, web, app = (host.container(name) for name in ("inside", "web", "app"))
    assert str(host.attach(inside, "--network", "within")) == "10.32.0.1/24"
    address = host.attach(web, "--hostname", "web").ip
    host.stop()
    host.relaunch()
    assert [str(address), str(host.attach(app).ip)] == ["10.32.1.0", "10.32.1.1"]
    assert wait_until(lambda: app.resolve("web")) == [address]


def test_a_fixed_address_needs_no_other_host(lab: Lab) -> None:
    """Both networks have the same stand-ins in the ring, and only one host owns each."""
    one, two = lab.cluster(2)
    wait_for_address_space(lab.hosts)
    for name, subnet in (("shop", "172.20.0.0/16"), ("blog", "172.21.0.0/16")):
        one.tulle("network", "create", "--subnet", subnet, name)
    wait_until(lambda: len(two.json("network", "ls")["networks"]) == 2)
    attach, late = ("container", "attach", "--network"), two.container("late")
    one.tulle(*attach, "shop", "172.20.200.5/16", one.container("db").reference)
    assert (
        "belongs to a container on" in two.refuses(*attach, "shop", "172.20.200.5/16", late.reference).stderr
    )
    two.tulle(*attach, "blog", "172.21.200.5/16", late.reference)
    lab.partition([one], [two])
    for host in (one, two):
        host.tulle(*attach, "shop", "172.20.210.9/16", host.container(f"dns-{host.short}").reference)
    lab.heal()
    conflict = "172.20.210.9 on the network shop belongs to a container here and to one on"
    wait_until(lambda: any(conflict in str(host.report()["Problems"]) for host in (one, two)), 60)
