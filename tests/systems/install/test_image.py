"""The OCI image on fresh systems: the documented `docker run` or `podman run` starts the host's daemon."""

import subprocess
from functools import partial
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import REPOSITORY, Debian
from systems.install.engine_packages import ENGINES, IN_THE_LAB
from systems.install.two_hosts import Pings, connect_containers, documented
from testlib.health import CHECK
from tulle import __version__


@pytest.fixture(scope="module")
def image() -> Path:
    subprocess.run([REPOSITORY / "scripts" / "build-image"], check=True)
    return REPOSITORY / "build" / "tulle-image.tar"


@pytest.mark.timeout(1800)
def test_containerd_imports_both_tags(lab: Lab, image: Path) -> None:
    """Docker's containerd image store uses the same importer."""
    machine = Debian(lab, "bookworm", packages=ENGINES["docker"])
    machine.sh(f"ctr images import --no-unpack {machine.put(image)}")
    names = machine.sh("ctr images list --quiet").stdout.split()
    assert names == [f"docker.io/library/tulle:{tag}" for tag in (__version__, "latest")]


@pytest.mark.timeout(1800)
def test_the_image_configures_firewalld(lab: Lab, image: Path) -> None:
    """As in the DaemonSet, it has a read-only /run/dbus, and its own PID namespace."""
    machine = Debian(lab, "trixie", packages=("docker.io", "docker-cli", "firewalld", "dbus"))
    machine.sh(IN_THE_LAB["docker"])
    machine.sh(f"docker load -i {machine.put(image)}")
    machine.sh("docker run -d --privileged --network host -v /run/dbus:/run/dbus:ro tulle --unauthenticated")
    configured = (
        "firewall-cmd --zone=trusted --query-interface=tulle; firewall-cmd --list-all | grep 6783.*tcp"
    )
    wait_until(lambda: machine.sh(configured), 240, "firewalld has tulle's rules", interval=2)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("engine", ENGINES)
def test_one_command_starts_the_daemon(engine: str, image: Path, tmp_path: Path) -> None:
    (run,) = [command for command in documented("Image") if command.startswith(f"{engine} run")]
    tulle = f"{engine} exec tulle tulle"
    with Lab() as lab:
        one, two = [Debian(lab, "bookworm", packages=ENGINES[engine]) for _ in range(2)]

        def start(machine: Debian) -> None:
            peer = "" if machine is one else f" {one.address}"
            # In a trusted subnet, the kernel forwards during the upgrade even without WireGuard.
            machine.sh(f"{run} --trusted-subnets 10.99.0.0/16{peer}")
            wait_until(lambda: machine.sh(f"{tulle} status", check=False).returncode == 0, 60, "it answers")

        one.sh(documented("Image")[0])
        password = one.sh("cat /etc/tulle/password").stdout.strip()
        two.sh(f"mkdir /etc/tulle; umask 077; echo {password} >/etc/tulle/password")
        for machine in (one, two):
            machine.sh(IN_THE_LAB[engine])
            machine.sh(f"{engine} load -i {machine.put(image)}")
            start(machine)
        connect_containers(one, two, tulle)
        assert "Encryption: enabled" in two.sh(f"{tulle} status -v").stdout

        pings = Pings(two, tmp_path / "upgrade")
        for machine in (one, two):
            machine.sh(f"{engine} rm -f tulle")
            start(machine)
        assert pings.lost() == 0
        for machine in (one, two):
            check = partial(machine.sh, f"{engine} exec tulle {CHECK}")
            wait_until(check, 30, "`tulle status --check` passes", interval=1)
