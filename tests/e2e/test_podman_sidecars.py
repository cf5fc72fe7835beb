"""Podman containers whose network namespace outlives them."""

import pytest

from lab import Lab, wait_until
from lab.podman import NewPodmanHost, missing

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())


def test_a_container_that_stopped_without_a_daemon_is_disconnected_despite_its_sidecar(lab: Lab) -> None:
    host = lab.host(kind=NewPodmanHost)
    host.launch()
    for name in ("web", "db"):
        host.start_container(name, "--network", "tulle")
    host.start_container("sidecar", "--network", "container:web")
    assert host.knows("web")

    host.kill()
    host.podman("stop", "--time", "0", "web")
    host.relaunch()
    wait_until(lambda: not host.knows("web") and len(host.json("ps")) == 1, 60, "web is disconnected")
    assert host.knows("db")
