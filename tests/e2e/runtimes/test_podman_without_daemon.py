"""Podman commands whose plugin calls reach no daemon."""

import os
import signal

import pytest

from lab import Lab, wait_until
from lab.podman import IMAGE, NewPodmanHost, PodmanHost, missing
from testlib.advice import followed
from tulle.problems import Code

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())


@pytest.mark.gate
@pytest.mark.parametrize(
    "kind", [pytest.param(PodmanHost, marks=pytest.mark.long), NewPodmanHost], ids=["bolt", "sqlite"]
)
def test_the_next_daemon_keeps_only_the_endpoints_that_podman_has(lab: Lab, kind: type[PodmanHost]) -> None:
    host = lab.host(kind=kind)
    host.launch()
    host.tulle("network", "create", "shop")
    wait_until(lambda: "shop" in host.podman("network", "ls").stdout, what="Podman has the network")
    host.start_container("web", "--network", "tulle")
    host.start_container("sidecar", "--network", "container:web")
    host.start_container("db", "--network", "tulle", "--network", "shop")
    infra = "--infra-name", "infra", "--infra-image", IMAGE, "--infra-command", "sleep 100000"
    host.podman("pod", "create", "--name", "api", "--network", "tulle", *infra)
    host.podman("pod", "start", "api")
    host.podman("rename", "db", "old")
    wait_until(lambda: all(map(host.knows, ("web", "old", "api"))), what="all have their names")

    def interfaces(name: str) -> int:
        return host.in_container(name, "cat", "/proc/net/dev").count(" eth")

    host.kill()
    host.podman("rename", "old", "db")
    host.podman("stop", "--time", "0", "web")
    host.podman("network", "disconnect", "shop", "db")
    host.podman("network", "disconnect", "tulle", "infra")
    host.relaunch()
    wait_until(lambda: not host.knows("web") and not host.knows("api"), what="the names are gone")
    wait_until(lambda: interfaces("db") == 1, what="db has left one network")
    wait_until(lambda: interfaces("sidecar") == interfaces("infra") == 0, what="the other veths are gone")
    wait_until(lambda: host.knows("db") and not host.knows("old"), what="db has its first name again")
    host.podman("network", "connect", "shop", "db")
    assert interfaces("db") == 2
    host.podman("pod", "rm", "--force", "--time", "0", "api")


def test_status_reports_the_containers_that_podman_could_not_restart(lab: Lab) -> None:
    host = lab.host(kind=NewPodmanHost)
    host.launch()
    wait_until(lambda: "tulle" in host.podman("network", "ls").stdout, what="Podman has the network")
    for name in ("crashed", "refused", "stopped"):
        host.start_container(name, "--network", "tulle", "--restart", "always")
    host.podman("stop", "--time", "0", "refused")
    host.kill()
    for name in ("crashed", "stopped"):
        os.kill(host.inspect(name)["State"]["Pid"], signal.SIGKILL)
        wait_until(lambda name=name: host.inspect(name)["RestartCount"], what="the restart has failed")
    host.podman("stop", "stopped")
    assert host.podman("start", "refused", check=False).returncode
    host.relaunch()
    with followed(Code.PODMAN_RESTART_FAILED, host.report, "`podman start crashed refused`") as advice:
        advice.run(lambda command: host.podman(*command.split()[1:]), "podman start")
    wait_until(lambda: host.knows("crashed") and host.knows("refused"), what="both have their names")
    host.in_container("crashed", "ping", "-c", "1", "-w", "30", "refused")
