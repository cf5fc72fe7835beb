"""Containers that systemd starts with Debian's newest Podman."""

from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from lab.engine_image import image_archive
from testlib.health import assert_healthy

SETTINGS = {
    "containers.conf": """
        [containers]
        pids_limit = 0
        default_ulimits = []
        [engine]
        cgroup_manager = "cgroupfs"
        events_logger = "file"
        """,
    "storage.conf": """
        [storage]
        driver = "vfs"
        graphroot = "/var/lib/containers/storage"
        runroot = "/run/containers/storage"
        """,
    "systemd/web.container": """
        [Unit]
        After=tulle.service
        [Container]
        Image=localhost/busybox:lab
        ContainerName=web
        Network=tulle
        PublishPort=8080:80
        Exec=sh -c "while true; do echo answer | nc -l -p 80; done"
        """,
}
"""What the control groups and the file system of a machine of the lab need, and a container."""


@pytest.mark.timeout(1800)
def test_a_unit_on_the_network(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    one, two = Debian(lab, "trixie", packages=["podman"]), Debian(lab, "trixie")
    for machine, peer in ((one, ""), (two, one.address)):
        machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}")
        machine.sh(f"tulle {'join' if peer else 'init'} --unauthenticated {peer}")
    one.sh("mkdir -p /etc/containers/systemd")
    for name, text in SETTINGS.items():
        lines = "\n".join(line.strip() for line in text.splitlines())
        one.sh(f"cat >/etc/containers/{name} <<'END'\n{lines}\nEND")
    one.sh(f"podman import {one.put(image_archive())} busybox:lab; systemctl daemon-reload")
    one.sh("systemctl start web")
    two.sh("ip netns add client; tulle container attach netns:client")
    answer = f"ip netns exec client ping -c 1 web && cat </dev/tcp/{one.address}/8080"

    def answers() -> bool:
        return "answer" in two.sh(f"bash -c '{answer}'", check=False).stdout

    wait_until(answers, what="the container answers by its name, and at its port")
    one.sh("systemctl restart tulle web")
    wait_until(answers, what="it answers again")
    assert_healthy(one, two)
