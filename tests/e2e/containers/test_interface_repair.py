"""Interfaces that are removed under a running daemon, or while none runs, are recreated."""

import json

import pytest

from lab import Host, Lab, wait_until


def two_boxes(lab: Lab) -> tuple[Host, Host]:
    one, two = lab.cluster(2)
    here, there = one.container("here"), two.container("there")
    one.attach(here)
    two.attach(there)
    one.tulle("daemon", "expose", "10.33.0.1/12")
    wait_until(lambda: one.knows(there.name), what="the name arrives")
    return one, two


def reaches(host: Host, box: str, target: str) -> bool:
    return host.run("ip", "netns", "exec", box, "ping", "-c1", "-W1", target, check=False).returncode == 0


@pytest.mark.parametrize("device", ["tulle-vx", "tulle-tap", "tulle"])
def test_a_removed_interface_is_recreated(lab: Lab, device: str) -> None:
    one, two = two_boxes(lab)
    here, there = f"{one.name}-here", f"{two.name}-there"
    rows = one.view("ps")
    one.run("ip", "link", "del", device)
    wait_until(lambda: f"the device {device} (was removed)" in one.log.read_text(), 30)
    wait_until(lambda: reaches(one, here, there), 30, "containers on two hosts reach each other")
    wait_until(lambda: reaches(one, here, "10.33.0.1"), what="the exposed host answers")
    wait_until(lambda: one.view("ps") == rows, what="all containers are attached as before")
    assert "Traceback" not in one.log.read_text()


def test_a_bridge_removed_while_no_daemon_runs(lab: Lab) -> None:
    one, two = two_boxes(lab)
    here, there = f"{one.name}-here", f"{two.name}-there"
    one.kill()
    one.run("ip", "link", "del", "tulle")
    one.relaunch()
    assert here in one.view("ps")
    wait_until(lambda: reaches(one, here, there), 30, "containers on two hosts reach each other")


def test_interfaces_removed_while_no_daemon_runs(lab: Lab) -> None:
    """A new container with the name of one that has exited gets none."""
    one, two = lab.cluster(2)
    box, replaced, far = one.container("box"), one.container("replaced"), two.container("far")
    one.tulle("network", "create", "shop")
    wait_until(lambda: "shop" in two.tulle("network", "ls"), what="the network is on both hosts")
    for host, container in ((one, box), (one, replaced), (two, far)):
        host.attach(container)
        host.tulle("container", "attach", "--network", "shop", container.reference)
    rows, addresses = json.loads(one.tulle("ps", "--json")), box.addresses()
    one.kill()
    box.ip("link del tulle0", "link del tulle1")
    replaced.delete()
    replaced.create()
    one.relaunch()
    wait_until(lambda: sorted(box.addresses()) == sorted(addresses), what="the addresses are back")
    for name in (far.name, f"{far.name}.shop"):
        wait_until(lambda name=name: reaches(one, box.name, name), what=f"it reaches {name}")
    assert replaced.addresses() == []
    kept = [{**row, "MAC": ""} for row in rows if row["Container"] == box.reference]
    wait_until(lambda: [{**row, "MAC": ""} for row in one.json("ps")] == kept)


def test_a_partial_attachment_is_removed(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    box = one.container("half")
    one.kill()
    name = "tl0123456789ab"
    one.run("ip", "link", "add", name, "type", "veth", "peer", "name", "tulle0", "netns", box.name)
    one.relaunch()
    assert name not in one.run("ip", "-o", "link").stdout
    one.attach(box)


def test_an_attachment_that_lacks_its_last_step_is_completed(lab: Lab) -> None:
    """The daemon was killed when the container had its address, and the host's end was no port yet."""
    one, two = lab.cluster(2)
    box, far = one.container("half"), two.container("far")
    address, there = one.attach(box), two.attach(far).ip
    one.kill()
    (port,) = json.loads(one.run("ip", "-j", "link", "show", "master", "tulle", "type", "veth").stdout)
    one.run("ip", "link", "set", port["ifname"], "nomaster", "down")
    one.relaunch()
    assert one.attach(box) == address
    wait_until(lambda: box.pings(there), what="it is on the network")


def test_another_interface_name_is_for_new_containers_only(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    old, new = one.container("old"), one.container("new")
    one.attach(old)
    one.stop()
    one.launch("--interface", "eth9")
    one.attach(new)
    assert "eth9" in new.run("ip", "-o", "link").stdout
    one.tulle("container", "attach", "10.50.0.1/24", old.reference)
    assert "eth9" not in old.run("ip", "-o", "link").stdout
    one.tulle("container", "detach", "net:default", "10.50.0.1/24", old.reference)
    assert "tulle0" not in old.run("ip", "-o", "link").stdout
    assert [row["Container"] for row in json.loads(one.tulle("ps", "--json"))] == [new.reference]


def test_a_first_start_that_fails_leaves_nothing(lab: Lab) -> None:
    one = lab.host()
    one.begin_launch("--status-addr", "192.0.2.1:80")
    status, said = one.wait_for_exit()
    assert status == 1
    assert "cannot listen on 192.0.2.1: this host has no such address" in said
    assert "tulle" not in one.run("ip", "-o", "link").stdout
    assert "tulle" not in one.run("nft", "list", "ruleset").stdout
