"""The promise of the design: during a partition every host allocates, attaches, registers and resolves."""

from ipaddress import IPv4Address

from lab import Host, Lab, wait_until
from testlib.families import also_over_ipv6


def live(host: Host, tag: str) -> set[IPv4Address]:
    """All that a user may want of a host, with results checked: allocate, attach, register, resolve."""
    status, text = host.http("POST", f"/ip/{tag}-by-api")
    assert status == 200, text
    allocated = IPv4Address(text.strip().partition("/")[0])
    attached = host.attach(host.container(f"{tag}-box"), "--hostname", f"{tag}-{host.short}").ip
    host.tulle("dns", "add", "192.0.2.1", "-h", f"{tag}-extra-{host.short}.tulle.internal")
    assert host.knows(f"{tag}-{host.short}") == {attached}
    assert host.knows(f"{tag}-extra-{host.short}") == {IPv4Address("192.0.2.1")}
    return {allocated, attached}


def test_one_of_five_hosts_is_partitioned_without_address_conflicts(lab: Lab) -> None:
    hosts = lab.cluster(5, "--ipalloc-init", "consensus=5")
    found = [address for host in hosts for address in live(host, "before")]
    alone, rest = hosts[0], hosts[1:]
    lab.partition([alone], rest)
    found += [address for host in hosts for address in live(host, "during")]
    wait_until(lambda: rest[0].knows(f"during-{rest[-1].short}"), what="news within the majority")
    assert not alone.knows(f"during-{rest[0].short}")
    lab.heal()
    lab.wait_connected(hosts, 90)
    found += [address for host in hosts for address in live(host, "after")]
    assert len(set(found)) == len(found) == 30
    names = [f"during-{host.short}" for host in hosts]
    for host in hosts:
        wait_until(lambda host=host: all(host.knows(name) for name in names), 40, "all names are everywhere")


def test_a_host_that_never_had_a_container_starts_its_first_while_cut_off(lab: Lab) -> None:
    one, two, three = lab.cluster(3)
    first = one.attach(one.container("first"))
    wait_until(lambda: three.short in three.owners(), what="a share before it is needed")
    lab.partition([one, two], [three])
    assert three.attach(three.container("second")).ip != first.ip


@also_over_ipv6
def test_a_container_reaches_its_side_during_and_all_after(lab: Lab) -> None:
    one, two, three = lab.cluster(3)
    boxes = {host: host.container("box") for host in (one, two, three)}
    addresses = {host: host.attach(box).ip for host, box in boxes.items()}
    wait_until(lambda: boxes[one].pings(addresses[three]))
    lab.partition([one, two], [three])
    assert boxes[one].pings(addresses[two])
    assert not boxes[one].pings(addresses[three], wait=1)
    lab.heal()
    wait_until(lambda: boxes[one].pings(addresses[three]), 60, "the ping across is back")


def test_an_address_that_moved_during_a_partition_is_announced_after_the_heal(lab: Lab) -> None:
    """Without traffic a container would believe in the old MAC address for ever."""
    one, two = lab.cluster(2)
    near, before, after = two.container("near"), one.container("before"), one.container("after")
    two.attach(near)
    address = one.attach(before)
    wait_until(lambda: near.pings(address.ip), what="a ping before")

    def believed() -> str:
        return near.run("ip", "neigh", "show", str(address.ip)).stdout

    old = believed()
    lab.partition([one], [two])
    wait_until(lambda: " established " not in two.view("connections"), 90, "the cut is noticed")
    one.tulle("container", "detach", before.reference)
    one.tulle("container", "attach", str(address), after.reference)
    lab.heal()
    mac = after.run("cat", "/sys/class/net/tulle0/address").stdout.strip()
    assert mac not in old
    wait_until(lambda: mac in believed(), 60, "the new MAC address is known")
