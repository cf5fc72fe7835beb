"""The advice that commands print works when it is followed."""

import re
import shlex
from contextlib import ExitStack

import pytest

from lab import Host, Lab, wait_until
from lab.address_space import wait_for_address_space
from lab.host import tulle_program
from tulle.problems import Code


def said(host: Host, *words: object) -> str:
    done = host.run(*tulle_program(), *map(str, words), env=host.environment(), check=False)
    return done.stdout + done.stderr


def command_in(text: str, start: str) -> list[str]:
    """The arguments of the printed tulle command that begins with these words."""
    commands = re.findall(rf"`tulle ({start}[^`]*)`", text)
    assert commands, text
    return shlex.split(commands[0])


def test_two_new_clusters_and_a_closed_udp_port(lab: Lab) -> None:
    lab.switch.rules("udp dport 6783 drop", "udp sport 6783 drop")
    one, two = lab.make_hosts(2)
    with ExitStack() as daemons:
        for host in (one, two):
            host.tulle("init")
            daemons.callback(host.tulle, "daemon", "stop")
        refusal = wait_until(
            lambda: "password" in (text := said(two, "host", "connect", one.address)) and text, 30
        )
        join = shlex.split(one.tulle(*command_in(refusal, "host invite")))
        assert "allow UDP port 6783" in said(two, *join[1:])
        wait_until(lambda: two.view("status").startswith("1 of 2 hosts connected"))
        lab.switch.rules()
        wait_until(lambda: two.view("status").startswith("2 hosts connected"), 60)


def test_a_split_network_added_names_and_host_addresses(lab: Lab) -> None:
    one, two = lab.cluster(2)
    for host in (one, two):
        host.attach(host.container("first"), "--hostname", f"first-{host.short}")
    wait_for_address_space([one, two])
    lab.partition([one], [two])
    boxes = {one: one.container("db"), two: two.container("web")}
    options = {one: ["--hostname", "db", "--allow", "web"], two: ["--hostname", "web"]}
    for host, subnet in (one, "172.18.0.0/16"), (two, "172.20.0.0/16"):
        host.tulle("network", "create", "--subnet", subnet, "shop")
        host.attach(boxes[host], "--network", "shop", *options[host])
    lab.heal()
    wait_until(lambda: all("network-split" in host.view("status") for host in boxes), 60)

    trace = wait_until(lambda: "created twice" in (text := said(two, "trace", "web", "db")) and text, 30)
    assert "policy add" not in trace
    (moving,) = (host for host in boxes if f"stop all its containers on {host.short}" in trace)
    moving.tulle("container", "detach", boxes[moving].reference)
    moving.attach(boxes[moving], "--network", "shop", *options[moving])
    wait_until(lambda: boxes[two].pings("db"), 30)

    two.tulle("dns", "add", "-h", "printer", "192.0.2.80")
    wait_until(lambda: "is outside the cluster" in said(two, "trace", "first-h2", "printer"), 30)

    for row in two.json("host", "ls")["hosts"]:
        assert two.tulle("drain", row["address"]) == f"{row['name']} is drained"
    two.stop()
    wait_until(lambda: one.tulle("host", "rm", "--force", two.address, two.short), 60)
    assert one.owners() == {one.short}


@pytest.mark.long
def test_the_remedy_of_a_route_conflict(lab: Lab) -> None:
    one, two = hosts = lab.cluster(2)
    boxes = {host: host.container("box") for host in hosts}
    for host in hosts:
        host.attach(boxes[host])
    one.ip(f"route add 10.40.0.0/16 via {two.address}")
    wait_until(lambda: "route-conflict" in one.view("status"), 90)
    remedy = Code.ROUTE_CONFLICT.remedy.replace("CIDR", "10.64.0.0/12")
    listings = {host: said(host, *command_in(remedy, "cluster leave")) for host in hosts}
    with ExitStack() as daemons:
        one.tulle(*command_in(remedy, "init"))
        daemons.callback(one.tulle, "daemon", "stop")
        two.tulle(*shlex.split(one.tulle("host", "invite"))[1:])
        daemons.callback(two.tulle, "daemon", "stop")
        _, address = (host.tulle(*command_in(listings[host], "container attach")) for host in hosts)
        wait_until(lambda: boxes[one].pings(address), 30)
        wait_until(lambda: one.tulle("status", "--check", "--ignore", "host-overloaded"), 60)
