"""A host of an existing cluster returns after a restart, whatever has changed on the machine meanwhile."""

import contextlib
import resource
import subprocess
import time
from pathlib import Path

import pytest

from lab import CommandFailed, Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

SHORTAGE = 8.0
"""Seconds without memory: enough for threads that end before they begin."""


@pytest.mark.parametrize(
    ("route", "warning"),
    [("10.0.0.0/8", ""), ("10.40.0.0/16", "overlaps 10.40.0.0/16, which this host reaches through eth0")],
)
def test_a_new_route_into_the_range_does_not_stop_a_host(lab: Lab, route: str, warning: str) -> None:
    one, two = lab.cluster(2)
    here, there = one.container("here"), two.container("there")
    one.attach(here)
    address = two.attach(there).ip
    one.ip(f"route add {route} via {two.address}")
    one.stop()
    one.relaunch()
    wait_until(lambda: here.pings(address), what="a ping after the restart")
    wait_until(lambda: warning in one.view("status"), what="the warning")
    assert not warning or warning in provoked(Code.ROUTE_CONFLICT, one.report())
    assert warning or "overlaps" not in one.view("status")


def test_a_new_route_does_not_stop_a_host_that_has_no_container_yet(lab: Lab) -> None:
    one, two = lab.cluster(2)
    one.ip(f"route add 10.0.0.0/8 via {two.address}")
    one.stop()
    one.relaunch()
    lab.wait_connected([one, two])


def test_a_conflicting_route_prevents_a_new_cluster_but_not_a_join(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    two.ip(f"route add 10.0.0.0/8 via {one.address}")
    refused = str(two.refuses("daemon", "run", "--unauthenticated"))
    assert "overlaps 10.0.0.0/8" in refused
    assert "--ipalloc-range" in refused
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])


def test_a_daemon_works_again_after_a_shortage_of_memory(lab: Lab) -> None:
    host = lab.host()
    host.launch()
    box = host.container("box")
    pid = host.report()["Pid"]
    size = int(Path(f"/proc/{pid}/statm").read_text().split()[0]) * resource.getpagesize()
    resource.prlimit(pid, resource.RLIMIT_AS, (size, resource.RLIM_INFINITY))
    until = time.monotonic() + SHORTAGE
    while time.monotonic() < until:
        for command in ("attach", "detach"):
            with contextlib.suppress(CommandFailed, subprocess.TimeoutExpired):
                host.tulle("container", command, box.reference, timeout=1)
    resource.prlimit(pid, resource.RLIMIT_AS, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    assert host.process is not None
    if host.process.poll() is not None:  # systemd starts it again
        host.relaunch()
    wait_until(lambda: host.http("GET", "/status")[0] == 200, what="the daemon answers")
    host.attach(box)


def test_a_host_without_its_state_does_not_bootstrap_ipam_again(lab: Lab) -> None:
    """The first host was launched without a peer, and the others do not look for it. It has a VPN, too."""
    one, two = lab.cluster(2)
    here, there, new = one.container("here"), two.container("there"), one.container("new")
    used = [one.attach(here).ip, two.attach(there).ip]
    wait_until(lambda: "shares" in one.run("ip", "link", "show", "tulle").stdout, what="the bridge is marked")
    one.kill()
    wait_until(lambda: len(two.report()["Router"]["Peers"]) == 1, what="the first host is lost")
    two.tulle("host", "forget", one.address)
    one.forget_state()
    one.ip(f"route add 10.0.0.0/8 via {two.address}")
    one.relaunch()
    wait_until(
        lambda: "the state of this host is lost" in provoked(Code.IPAM_STATE_LOST, one.report()),
        what="the advice",
    )
    waiting = one.start_tulle("container", "attach", new.reference)
    one.stop()
    assert waiting.wait(60) == 1
    one.launch(two)
    assert one.attach(new).ip not in used
    for box in (here, new):
        wait_until(lambda box=box: box.pings(used[1]), what="old and new containers reach the other host")
    assert [one.ip for one in here.addresses()] == used[:1]
    assert "the state of this host is lost" not in one.view("status")


def test_the_only_host_that_is_left_may_bootstrap_ipam_again(lab: Lab) -> None:
    one, two = lab.cluster(2)
    here = one.container("here")
    address = one.attach(here).ip
    two.kill()
    one.kill()
    one.forget_state()
    one.launch("--ipalloc-init", "consensus=1")
    assert one.attach(one.container("new")).ip != address
    assert {one.ip for one in here.addresses()} == {address}
