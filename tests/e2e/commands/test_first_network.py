"""The quick start, as a user would do it."""

import re
import stat
import sys
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from lab import Host, Lab, wait_until
from testlib.families import also_over_ipv6


def test_detach_takes_an_interface_that_the_container_has_changed(pair: list[Host]) -> None:
    one, _ = pair
    box = one.container("changed")
    address = one.attach(box).ip
    box.ip("address add 192.0.2.7/24 dev tulle0", "link set tulle0 name net7")
    assert one.tulle("container", "detach", box.reference) == str(address)
    assert box.addresses() == []


@pytest.mark.smoke("core")
@also_over_ipv6
def test_two_commands_bring_up_a_cluster(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.tulle("daemon", "run", "--unauthenticated")
    two.tulle("daemon", "run", "--unauthenticated", one.address)
    here, there = one.container("a"), two.container("b")
    ours, theirs = one.attach(here), two.attach(there)
    assert ours.ip != theirs.ip
    assert ours.ip in IPv4Network("10.32.0.0/12")
    assert wait_until(lambda: here.pings(theirs.ip), what="a ping across")
    assert there.pings(ours.ip)


def test_the_first_packet_arrives(pair: list[Host]) -> None:
    one, two = pair
    here, there = one.container("early-a"), two.container("early-b")
    theirs = two.attach(there).ip
    one.attach(here)
    assert here.pings(theirs)


def test_attach_is_idempotent_and_detach_undoes_it(pair: list[Host]) -> None:
    one, _ = pair
    box = one.container("again")
    first = one.attach(box)
    assert one.attach(box) == first
    assert one.tulle("container", "detach", box.reference).split()[0].startswith(str(first.ip))
    assert box.addresses() == []
    assert box.name not in one.tulle("ps")


def test_full_size_packets_cross_whole(pair: list[Host]) -> None:
    one, two = pair
    here, there = one.container("big-a"), two.container("big-b")
    one.attach(here)
    theirs = two.attach(there)
    mtu = int(re.findall(r"mtu (\d+)", here.run("ip", "link", "show", "tulle0").stdout)[0])
    wait_until(lambda: here.pings(theirs.ip), what="a ping across")
    assert here.pings(theirs.ip, size=mtu - 28, whole=True)


def test_fixed_and_multiple_addresses_can_be_attached(pair: list[Host]) -> None:
    one, two = pair
    here, there = one.container("fixed-a"), two.container("fixed-b")
    one.attach(here, "10.9.9.1/24", "net:default")
    two.attach(there, "10.9.9.2/24")
    assert len(here.addresses()) == 2
    wait_until(lambda: here.pings("10.9.9.2"), what="a ping between fixed addresses")


def test_a_process_is_a_container_too(pair: list[Host]) -> None:
    one, _ = pair
    box = one.container("by-pid")
    process = box.start("sleep", "1000")
    wait_until(lambda: process.pid in box.pids(), what="the process is inside")
    printed = one.tulle("container", "attach", f"pid:{process.pid}")
    assert IPv4Address(printed.split()[0].partition("/")[0]) in {found.ip for found in box.addresses()}
    process.kill()
    process.wait()


def test_status_describes_the_cluster(pair: list[Host]) -> None:
    one, two = pair
    assert "10.32.0.0/12" in one.tulle("status")
    assert two.short in one.tulle("status", "peers")
    wait_until(lambda: one.short in one.tulle("status", "ipam"))
    assert str(one.address) in two.tulle("status", "targets")
    assert one.report()["Router"]["NickName"] == one.short


def test_the_control_socket_is_for_root_alone(pair: list[Host]) -> None:
    assert stat.S_IMODE(pair[0].socket_path.stat().st_mode) == 0o600


def test_a_second_launch_is_refused_and_harmless(pair: list[Host]) -> None:
    one, _ = pair
    failed = one.refuses("daemon", "run")
    assert "running" in failed.stderr
    assert one.tulle("status")


def test_bad_arguments_get_one_line_and_status_2(pair: list[Host]) -> None:
    one, _ = pair
    for command in (
        ["container", "attach", "10.32.0.999/12", "netns:nothing"],
        ["daemon", "run", "--port", "70000"],
        ["daemon", "run", "--ipalloc-range", "10.32.0.0/31"],
        ["nonsense"],
    ):
        failed = one.refuses(*command)
        assert failed.returncode == 2, failed
    failed = one.refuses("container", "attach", "netns:there-is-no-such-namespace")
    assert "there-is-no-such-namespace" in failed.stderr
    assert len(failed.stderr.strip().splitlines()) == 1


def test_under_the_name_weave_it_uses_weave_nets_names(lab: Lab) -> None:
    (one,) = lab.make_hosts(1)
    weave = lab.directory / "weave"
    weave.symlink_to(Path(sys.executable).with_name("tulle"))
    environment = {name.replace("TULLE_", "WEAVE_"): value for name, value in one.environment().items()}
    box = one.container("box")
    one.run(weave, "launch", env=environment)
    one.run(weave, "attach", box.reference, env=environment)
    assert "ethwe" in box.run("ip", "-br", "link").stdout
    assert "weave.local" in one.run(weave, "status", env=environment).stdout
    assert "weave" in one.run("ip", "-br", "link").stdout
    one.run(weave, "reset", env=environment)
    assert "weave" not in one.run("ip", "-br", "link").stdout


def test_leaving_removes_the_kernel_state_and_hands_over_the_addresses(lab: Lab) -> None:
    one, two = lab.cluster(2)
    box = two.container("box")
    one.attach(one.container("first"))
    two.attach(box)
    two.tulle("cluster", "leave")
    links = two.run("ip", "-o", "link").stdout
    assert "tulle" not in links
    assert "tulle" not in two.run("nft", "list", "ruleset").stdout
    wait_until(lambda: one.owners() == {one.short}, what="the first host has all addresses")


@pytest.mark.parametrize(("route", "mtu"), [("", 1370), ("mtu 1450", 1340)], ids=["ethernet", "tunnel"])
def test_init_and_join_use_the_mtu_that_fits_the_uplink(lab: Lab, route: str, mtu: int) -> None:
    """1370 leaves room for a later host with IPv6, although the first host has only IPv4."""
    first, second = lab.make_hosts(2)
    first.ip(f"route add default dev eth0 {route}")
    first.tulle("init")
    second.tulle("join", "--invitation", first.invite(), first.address)
    assert [host.report()["MTU"] for host in (first, second)] == [mtu, mtu]
