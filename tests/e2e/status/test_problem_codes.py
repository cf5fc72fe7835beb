"""Problem codes of real daemons, as monitoring sees them. Most codes are tested with their feature."""

import os
import signal
import time

import pytest

from lab import Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code


def test_a_weak_password_a_drain_and_an_overload(lab: Lab) -> None:
    one, two = lab.cluster(2, "--password", "# the password of our cluster")
    assert "tulle cluster rotate" in provoked(Code.PASSWORD_IS_COMMENT, one.json("status"))

    one.tulle("drain")
    wait_until(lambda: "[host-drained]" in two.tulle("status"))
    check = (
        "status",
        "--check",
        "--ignore",
        "password-is-comment,host-overloaded,packet-loss,transport-degraded",
    )
    assert "h1 is drained" in two.refuses(*check).stdout
    wait_until(lambda: two.tulle(*check, "--ignore", "host-drained").startswith("OK"), 60)

    daemon = two.report()["Pid"]

    def starve() -> str:
        os.kill(daemon, signal.SIGSTOP)
        try:
            time.sleep(1.6)
        finally:
            os.kill(daemon, signal.SIGCONT)
        return provoked(Code.HOST_OVERLOADED, two.report())

    wait_until(starve, 60, interval=0.2)


def test_a_hung_daemon_is_reported_as_such(lab: Lab) -> None:
    one, two = lab.cluster(2, "--no-fastdp")
    daemon = two.report()["Pid"]
    os.kill(daemon, signal.SIGSTOP)
    try:
        assert "hangs" in wait_until(lambda: provoked(Code.DAEMON_HUNG, one.report()), 90, interval=2)
    finally:
        os.kill(daemon, signal.SIGCONT)
    wait_until(lambda: "hangs" not in one.tulle("status"), 60, interval=1)


@pytest.mark.smoke("limits")
def test_a_limit_that_is_reached_is_reported(lab: Lab) -> None:
    hub, limited, third = hosts = lab.make_hosts(3)
    hub.begin_launch("--no-discovery")
    limited.begin_launch("--conn-limit", "1", hub)
    third.begin_launch("--no-discovery", hub)
    for host in hosts:
        host.wait_ready()
    assert "--conn-limit" in wait_until(lambda: provoked(Code.LIMIT_REACHED, limited.report()), 60)
