"""Hosts of the released version in one cluster with hosts of this one, and their upgrade."""

import json
import re
import shlex
import socket
import subprocess
from ipaddress import IPv4Address

import pytest

from e2e.releases import PASSWORD, ROOT, VERSION_0_7, released_host
from lab import Host, Lab, Mode, wait_until
from lab.container import Container
from tulle.networks.ipv6 import with_prefix

pytestmark = pytest.mark.mode(Mode.BARE)  # old versions lack the README's options

WITH_LANES = "8275bd49"
"""Hosts of this version use a VXLAN device of their own (a lane) for each busy neighbour."""


def test_a_downgrade_to_the_first_version_works(lab: Lab) -> None:
    """With the documented commands, and a password, which that version has instead of keys."""
    page = (ROOT / "docs" / "reference" / "downgrades.md").read_text()
    (commands,) = re.findall(r"```sh\n(ip -o link .*?)```", page, re.DOTALL)
    new, old = lab.host(), released_host(lab)
    old.upgraded = True
    new.launch("--password", PASSWORD)
    old.launch("--password", PASSWORD, new)
    lab.wait_connected([new, old])
    here, there = new.container("here"), old.container("there")
    new.attach(here)
    address = old.attach(there).ip
    wait_until(lambda: here.pings(address), what="a ping before")
    old.stop()
    old.run("sh", "-c", commands)
    old.upgraded = False
    old.relaunch()
    new.tulle("forget", "--key", old.short)
    wait_until(lambda: here.pings(address), what="a ping to the container from before")
    assert there.name in old.view("ps")
    assert old.attach(old.container("after")).ip != address


@pytest.mark.parametrize("lab", ["46"], indirect=True, ids=["both families"])
@pytest.mark.parametrize("secret", [(), ("--password", PASSWORD)], ids=["open", "encrypted"])
def test_a_host_of_the_released_version_and_its_upgrade(lab: Lab, secret: tuple[str, ...]) -> None:
    new, other, old = lab.host(), lab.host(), released_host(lab)
    new.launch(*secret)
    old.launch(*secret, new)
    other.launch(*secret, old)
    assert "0.1.0" in old.tulle("version")
    hosts = [new, other, old]
    lab.wait_connected(hosts)
    boxes = [host.container(f"box-{host.short}") for host in hosts]
    addresses = [host.attach(box) for host, box in zip(hosts, boxes, strict=True)]
    wait_until(
        lambda: all(box.pings(one.ip) for box in boxes for one in addresses), what="all reach each other"
    )
    wait_until(lambda: all(host.knows(box.name) for host in hosts for box in boxes), what="names are known")

    ipv6 = [with_prefix(one.ip) for one in addresses]
    assert boxes[0].resolve_ipv6(boxes[2].name) == []  # clients would wait for an address that it lacks
    wait_until(lambda: boxes[0].resolve_ipv6(boxes[1].name) == [ipv6[1]], what="the new hosts have IPv6")

    stream = boxes[0].ping_stream(addresses[1].ip, lab.directory / "ping.log")
    old.stop()
    old.upgraded = True
    old.relaunch()
    lab.wait_connected(hosts)
    assert "0.1.0" not in old.tulle("version")
    assert boxes[2].addresses() == [addresses[2]]
    assert old.attach(old.container("late")).ip not in {one.ip for one in addresses}
    wait_until(lambda: boxes[0].resolve_ipv6(boxes[2].name) == [ipv6[2]], what="the container gets IPv6")
    assert boxes[0].pings(ipv6[2])
    wait_until(lambda: all(boxes[2].pings(one.ip) for one in addresses), what="the upgraded host reaches all")
    sent, answered = stream.stop()
    assert answered >= sent - 1, "the upgrade of one host interrupts no other"


def test_an_upgraded_host_denies_no_name_before_it_has_heard_of_it(lab: Lab) -> None:
    new, old = lab.host(), released_host(lab)
    new.launch()
    old.launch(new)
    lab.wait_connected([new, old])
    web, client = new.container("web"), old.container("client")
    address = new.attach(web).ip
    old.attach(client)
    name = f"{web.name}.tulle.internal"
    wait_until(lambda: old.knows(name), what="the name is known")
    old.stop()
    old.upgraded = True
    lab.partition([old], [new])
    old.relaunch()
    lookup = client.start(
        "dig", "+short", "+tries=1", "+time=60", "@169.254.53.53", name, output=subprocess.PIPE
    )
    lab.heal()
    assert lookup.communicate(timeout=90)[0].split() == [str(address)]


def lanes(host: Host) -> list[str]:
    """The names of a host's lanes."""
    links = json.loads(host.run("ip", "-j", "link", "show").stdout)
    return [link["ifname"] for link in links if link.get("ifalias") == "tulle lane"]


def exchange(client: Container, server: Container, address: IPv4Address) -> None:
    """Send so much that a host of that version creates a lane."""
    with (
        server.socket(socket.AF_INET, socket.SOCK_DGRAM) as there,
        client.socket(socket.AF_INET, socket.SOCK_DGRAM) as here,
    ):
        there.bind(("", 5000))
        for _ in range(20_000):
            here.sendto(bytes(1300), (str(address), 5000))


def test_busy_hosts_lose_nothing_when_one_is_upgraded(lab: Lab) -> None:
    """The other one goes on to offer a lane."""
    old, new = (released_host(lab, WITH_LANES) for _ in range(2))
    old.launch()
    new.launch(old)
    lab.wait_connected([old, new])
    here, there = old.container("here"), new.container("there")
    old.attach(here)
    address = new.attach(there).ip
    wait_until(lambda: here.pings(address), what="a ping across")
    wait_until(lambda: exchange(here, there, address) or (lanes(old) and lanes(new)), 90, "lanes")
    stream = here.ping_stream(address, lab.directory / "ping.log")
    wait_until(lambda: stream.replies > 20)
    new.stop()
    new.upgraded = True
    new.relaunch()
    lab.wait_connected([old, new])
    wait_until(lambda: not lanes(new), what="the upgraded host has no lanes")
    before = stream.replies
    wait_until(lambda: stream.replies > before + 60, what="pings go on")
    sent, answered = stream.stop()
    assert answered >= sent - 1


def test_members_stay_while_hosts_are_upgraded_one_by_one(lab: Lab) -> None:
    old = [released_host(lab, WITH_LANES) for _ in range(3)]
    one, two, outcast = old
    one.launch("--password", PASSWORD)
    for host in (two, outcast):
        host.launch("--password", PASSWORD, one)
    lab.wait_connected(old)
    one.tulle("rotate")
    wait_until(lambda: (two.state / "password").exists(), what="the new password on all hosts")
    one.stop()
    one.upgraded = True
    one.relaunch()
    lab.wait_connected(old)
    late = lab.host()
    late.launch("--password-file", one.state / "password", two)  # a host with an older version admits it
    lab.wait_connected([*old, late])
    one.tulle("revoke", outcast.short)
    lab.wait_connected([one, two, late])
    wait_until(lambda: all(_members(host) == {one.short, two.short, late.short} for host in (one, two, late)))
    outcast.kill()
    two.stop()
    two.upgraded = True
    two.relaunch()
    lab.wait_connected([one, two, late])
    wait_until(lambda: all(_members(host) == {one.short, two.short, late.short} for host in (one, two, late)))
    files = [host.state / "password" for host in (one, two, late)]
    wait_until(lambda: len({file.read_text() for file in files}) == 1, what="the same password everywhere")


def _members(host: Host) -> set[str]:
    """The members as this host sees them."""
    lines = host.view("members").splitlines()
    return {line.split()[0] for line in lines if line.endswith((" member", " outdated"))}


def test_restarts_lose_nothing_after_a_join_token_or_a_rotation(lab: Lab) -> None:
    """In both cases, the next daemon starts with another password than its predecessor did."""
    trusted = "--trusted-subnets", "10.99.0.0/16"
    hosts = first, joined = lab.host(), released_host(lab, VERSION_0_7)
    first.launch("--password", PASSWORD, *trusted)
    joined.launch(*shlex.split(first.tulle("invite"))[2:])
    here, there = joined.container("here"), first.container("there")
    joined.attach(here)
    address = first.attach(there).ip
    password = joined.state / "password"

    def in_kernel() -> bool:
        return all(re.search("established +unencrypted +fastdp", host.view("connections")) for host in hosts)

    def restart() -> None:
        """The daemons cannot connect at first, so only the previous tunnels can carry the pings."""
        joined.stop()
        first.nft("table inet mesh { chain in { type filter hook input priority 0; tcp dport > 0 drop; }; }")
        joined.launch(*trusted, first)
        assert here.pings(address)
        first.nft("delete table inet mesh")
        wait_until(in_kernel, 60, "the hosts are connected again")

    wait_until(lambda: password.exists() and in_kernel() and here.pings(address), what="a kernel tunnel")
    stream = here.ping_stream(address, lab.directory / "ping.log")
    joined.upgraded = True
    restart()
    first.tulle("rotate")
    wait_until(lambda: PASSWORD not in password.read_text(), what="the new password")
    restart()
    sent, answered = stream.stop()
    assert answered == sent
