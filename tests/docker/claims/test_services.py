"""The daemon's part of placing services: the label ``tulle.hosts``, ``project ls`` and ``status``."""

import os
import signal

import pytest
from shop_services import create_network, start_db, start_web, try_service

from lab import wait_until
from lab.engines import Engine
from testlib.problem_codes import provoked
from tulle.problems import Code


@pytest.mark.smoke("services")
def test_a_label_pins_a_service_and_a_missing_one_is_reported(joined: list[Engine]) -> None:
    first, second = joined
    create_network("pinned", first, second)
    label = f"--label=tulle.hosts={first.host.short}"
    start_db(first, "pinned")
    start_web(second, "pinned")
    assert try_service(first, "pinned", "cron", label).returncode == 0

    def states() -> dict[str, str]:
        rows = second.host.json("project", "ls")["services"]
        return {row["service"]: row["state"] for row in rows if row["project"] == "pinned"}

    wait_until(lambda: states() == dict.fromkeys(("cron", "db", "web"), "running"))
    wait_until(lambda: "does not list this host" in try_service(second, "pinned", "cron", label).stderr)
    first.docker("rm", "--force", "pinned-db-1")
    wait_until(lambda: "db of pinned runs nowhere" in provoked(Code.SERVICE_DOWN, first.host.report()))
    assert states()["db"] == "no container"
    second.docker("rm", "--force", "pinned-web-1", "pinned-cron-1")
    first.docker("rm", "--force", "pinned-cron-1")
    first.docker("volume", "rm", "pinned_data")


def test_a_failure_is_reported_even_if_the_daemon_was_down(joined: list[Engine]) -> None:
    first, _ = joined
    create_network("crash", first)
    for service in ("web", "stopped", "killed"):
        assert try_service(first, "crash", service).returncode == 0

    def states() -> dict[str, str]:
        rows = first.host.json("project", "ls")["services"]
        return {row["service"]: row["state"] for row in rows if row["project"] == "crash"}

    wait_until(lambda: states() == dict.fromkeys(("web", "stopped", "killed"), "running"))
    pid = first.inspect("crash-killed-1")["State"]["Pid"]
    first.host.stop()
    os.kill(pid, signal.SIGKILL)
    first.docker("stop", "crash-stopped-1")
    first.docker("wait", "crash-killed-1")
    first.host.relaunch()
    wait_until(lambda: states() == {"web": "running", "stopped": "stopped", "killed": "failed"})
    assert "crash-killed-1 has exited with an error" in provoked(Code.SERVICE_DOWN, first.host.report())
    first.docker("rm", "--force", "crash-web-1", "crash-stopped-1", "crash-killed-1")
