"""Containers and rules that vanish at the wrong moment."""

import socket
from ipaddress import IPv4Address

import pytest
from reported import saved_peers

from lab import Container, Host, Lab, Mode, wait_until
from tulle.host.netlink.arp import announcement


def observer(lab: Lab) -> Host:
    """A host that has to wait for others before it can hand out an address."""
    one = lab.host()
    one.launch("--ipalloc-init", "consensus=3")
    return one


def is_waiting(host: Host) -> bool:
    return "1" in str(host.report()["IPAM"]["PendingAllocates"] and 1)


def test_a_container_dies_while_attach_waits(lab: Lab) -> None:
    one = observer(lab)
    box = one.container("doomed")
    attach = one.start_tulle("container", "attach", box.reference)
    wait_until(lambda: is_waiting(one), what="attach waits for an address")
    box.delete()
    said, _ = attach.communicate(timeout=60)
    assert attach.returncode != 0
    assert "Traceback" not in said
    wait_until(lambda: not is_waiting(one), what="nothing is left waiting")


def test_attach_is_interrupted(lab: Lab) -> None:
    one = observer(lab)
    box = one.container("patient")
    attach = one.start_tulle("container", "attach", box.reference)
    wait_until(lambda: is_waiting(one), what="attach waits for an address")
    attach.terminate()
    attach.communicate(timeout=90)
    wait_until(lambda: not is_waiting(one), what="the request is withdrawn")


def vanished(host: Host, box: Container) -> bool:
    return box.name not in host.view("ps") and box.name not in host.view("dns")


def test_a_namespace_vanishes(lab: Lab) -> None:
    one, two = lab.cluster(2)
    box = one.container("gone")
    one.attach(box)
    wait_until(lambda: two.knows(box.name), what="its name arrives")
    box.delete()
    wait_until(lambda: vanished(one, box), 90, "its address and name are free")
    wait_until(lambda: not two.knows(box.name), what="its name is gone elsewhere")


def test_rules_come_back_after_a_flush(lab: Lab) -> None:
    (one,) = lab.cluster(1)

    def tables() -> set[str]:
        return set(one.run("nft", "list", "tables").stdout.splitlines())

    before = tables()
    assert "table inet tulle" in before
    one.nft("flush ruleset")
    wait_until(lambda: tables() == before, 60, "the tables are back")


def test_a_container_moves_with_its_address(lab: Lab) -> None:
    one, two = lab.cluster(2)
    client = one.container("client")
    one.attach(client, "10.9.8.1/24")
    first = one.container("first")
    one.attach(first, "10.9.8.7/24")
    wait_until(lambda: client.pings("10.9.8.7"))
    one.tulle("container", "detach", "10.9.8.7/24", first.reference)
    second = two.container("second")
    two.attach(second, "10.9.8.7/24")
    wait_until(lambda: client.pings("10.9.8.7"), 30, "the address is found at its new place")


def test_a_virtual_address_moves_between_hosts(lab: Lab) -> None:
    """As keepalived does it, with an address that is kept from being allocated."""
    one, two = lab.cluster(2)
    client, first, second = one.container("client"), one.container("first"), two.container("second")
    for host, box in ((one, client), (one, first), (two, second)):
        host.attach(box)
    assert two.http("PUT", "/ip/keepalived/10.32.0.200/12")[0] == 204
    assert "10.32.0.200" in two.refuses("container", "attach", "10.32.0.200/12", second.reference).stderr
    take_over(first, "10.32.0.200")
    wait_until(lambda: client.pings("10.32.0.200"), what="the first one answers")
    one.stop()
    one.launch(two)
    first.ip("address del 10.32.0.200/32 dev tulle0")
    take_over(second, "10.32.0.200")
    wait_until(lambda: client.pings("10.32.0.200", wait=1), what="the second one answers")
    assert "10.32.0.200" not in one.view("ps")


def take_over(box: Container, address: str) -> None:
    """Add an address, and tell everybody."""
    box.ip(f"address add {address}/32 dev tulle0")
    mac = box.run("cat", "/sys/class/net/tulle0/address").stdout.strip()
    with box.inside(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as wire:
        wire.bind(("tulle0", 0))
        wire.send(announcement(IPv4Address(address), mac))


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_a_host_that_may_still_have_containers_is_removed_only_by_force(lab: Lab) -> None:
    """Behind a cut, behind a firewall that answers in its place, and where only the daemon has stopped."""
    one, two, three = lab.cluster(3)
    one.attach(one.container("a"))
    three.attach(three.container("c"))
    lab.partition([one, two], [three])
    for host in (one, two):
        wait_until(lambda: "unreachable" in host.view("ipam"), 90, "the loss is noticed")  # noqa: B023
    assert "Nothing answers" in str(one.refuses("host", "rm", three.short))
    assert "cannot be reached" in str(two.refuses("host", "rm", three.short))
    three.nft("add table ip wall")
    for hook, verdict in (("input", "reject with tcp reset"), ("output", "drop")):
        three.nft(f"add chain ip wall {hook} {{ type filter hook {hook} priority 0; }}")
        three.nft(f"add rule ip wall {hook} tcp dport 6783 {verdict}")
    lab.heal()
    wait_until(lambda: "A machine answers at" in str(one.refuses("host", "rm", three.short)))
    three.stop()
    three.nft("delete table ip wall")
    assert "containers may run" in str(one.refuses("host", "rm", three.short))
    assert three.short in one.owners()


def test_removing_a_dead_peer_frees_its_share(lab: Lab) -> None:
    one, two = lab.cluster(2)
    one.attach(one.container("a"))
    two.attach(two.container("b"))
    two.kill()
    wait_until(lambda: "unreachable" in one.view("ipam"), 90, "the loss is noticed")
    one.tulle("host", "rm", "--force", two.short)
    assert one.owners() == {one.short}


def test_hosts_that_vanish_leave_addresses_for_others_and_are_removed_together(lab: Lab) -> None:
    first, lost = lab.cluster(2)
    first.attach(first.container("seed"))
    lost.attach(lost.container("job"))
    wait_until(
        lambda: all(owned_of_reserve(first, owner) >= 4096 for owner in (first, lost)),
        what="both have a fair share",
    )
    # Small networks each use a random part of the reserve, so some of them depend on the lost host.
    networks = [f"net{number}" for number in range(8)]
    for number, name in enumerate(networks):
        first.tulle("network", "create", "--subnet", f"10.70.{number}.0/24", name)
    lost.kill()
    lab.switch.unplug(lost.switch_port)
    wait_until(lambda: "unreachable" in first.view("ipam"), 90, "the loss is noticed")
    late = lab.host()
    late.launch(first)
    wait_until(lambda: owned_of_reserve(first, late), what="the new host has joined")
    for name in networks:
        wait_until(lambda name=name: late.http("GET", f"/networks/{name}")[0] == 200, what=f"{name} is known")
        late.attach(late.container(name), "--network", name)

    def remove(*words: str) -> list[str]:
        return [host["nickname"] for host in first.json("host", "rm", "--unreachable-for", *words)["hosts"]]

    assert remove("1h", "--force") == []
    wait_until(lambda: remove("1s") == [lost.short], 90, "it is listed")
    assert lost.short in first.owners()
    assert remove("1s", "--force") == [lost.short]
    assert first.owners() == {first.short, late.short}


def owned_of_reserve(observer: Host, owner: Host) -> int:
    """How many of the addresses that stand for isolated networks a host owns."""
    start, end = int(IPv4Address("10.47.128.0")), int(IPv4Address("10.48.0.0"))
    arcs = [
        (int(IPv4Address(entry["Token"])), entry["Size"])
        for entry in observer.report()["IPAM"]["Entries"]
        if entry["Nickname"] == owner.short
    ]
    return sum(max(0, min(token + size, end) - max(token, start)) for token, size in arcs)


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_no_host_sends_to_a_peer_that_was_removed_anywhere(lab: Lab) -> None:
    """Its containers run, and others have their addresses now; one host knows it by old tables only."""
    one, two, three = hosts = lab.cluster(3)
    boxes = [host.container("box") for host in hosts]
    addresses = [host.attach(box).ip for host, box in zip(hosts, boxes, strict=True)]
    for host in hosts:
        wait_until(lambda: saved_peers(host) == 2, what="it has saved where the others are")  # noqa: B023
    three.kill()
    two.stop()
    two.relaunch()
    lab.wait_connected([one, two])
    assert all(box.pings(addresses[2]) for box in boxes[:2]), "it may come back"
    one.tulle("host", "rm", "--force", three.short)
    for box in boxes[:2]:
        wait_until(lambda box=box: not box.pings(addresses[2], wait=1), what="nothing goes there any more")
    assert boxes[0].pings(addresses[1])


@pytest.mark.mode(Mode.KERNEL_PATH)
@pytest.mark.parametrize("options", [(), ("--no-discovery",)])
def test_hosts_that_gave_each_other_up_exchange_nothing(lab: Lab, options: tuple[str, ...]) -> None:
    """Their kernels would answer each other for ever, with nobody left to end it."""
    one, two = lab.cluster(2, *options)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    theirs = two.attach(there).ip
    wait_until(lambda: here.pings(theirs), what="a ping across")
    one.tulle("host", "forget", two.address)
    two.tulle("host", "forget", one.address)
    assert here.pings(theirs), "an open connection stays"
    one.stop()
    one.launch(*options)
    wait_until(lambda: not here.pings(theirs, wait=1), what="nothing passes any more")


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_another_port_keeps_the_containers_connected_and_a_reset_does_not(lab: Lab) -> None:
    one, two = lab.cluster(2)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    theirs = two.attach(there).ip
    two.stop()
    two.launch("--port", 7000, f"{one.address}:6783")
    wait_until(lambda: here.pings(theirs), what="a ping by way of the daemons")
    two.tulle("cluster", "leave")
    lab.partition([one], [two])  # as if the machine were off
    wait_until(lambda: not here.pings(theirs, wait=1), what="nothing passes any more")
    wait_until(lambda: two.short not in one.view("peers"), what="it is gone")
    assert str(two.address) not in one.view("connections"), "nobody looks for a host that has left"
