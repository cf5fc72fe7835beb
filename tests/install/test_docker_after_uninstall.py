"""Removing the package neither makes Docker hang on its tulle networks, nor starts a stopped Docker."""

from pathlib import Path

import pytest

from install.test_image import ENGINES, IN_THE_LAB
from lab import Lab, wait_until
from lab.debian import Debian
from lab.engine_image import image_archive

NETWORKS = "docker network ls --quiet --filter driver=tulle"


@pytest.mark.timeout(1800)
def test_remove_and_purge(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    machine = Debian(lab, "bookworm", packages=ENGINES["docker"])
    machine.sh(IN_THE_LAB["docker"])
    package = machine.put(debian_packages[0])
    machine.sh(f"docker import {machine.put(image_archive())} lab; dpkg --install {package}; tulle init")
    wait_until(lambda: machine.sh(NETWORKS).stdout, what="Docker has the network")
    run = "docker run --detach --network tulle --name {} lab sleep infinity"
    machine.sh("; ".join(map(run.format, ("first", "second", "third"))))

    machine.sh("dpkg --remove tulle; docker exec first ping -c 1 $(docker exec second hostname -i)")
    machine.sh("docker rm --force first")
    machine.sh(f"dpkg --install {package}; tulle up")
    wait_until(lambda: machine.sh("docker run --rm --network tulle lab ping -c 1 second"))

    machine.sh("dpkg --purge tulle")
    assert not machine.sh(NETWORKS).stdout
    assert not machine.sh("find /run/docker/plugins /etc/docker -name 'tulle*'").stdout
    machine.sh("docker rm --force second third")
    assert "retrying in" not in machine.sh("journalctl --unit docker").stdout

    machine.sh(f"dpkg --install {package}; tulle init")
    wait_until(lambda: machine.sh(NETWORKS).stdout, what="Docker has the network")
    printed = machine.sh("systemctl stop docker; dpkg --purge tulle").stderr
    assert machine.sh("systemctl is-active docker.socket docker").stdout.split() == ["active", "inactive"]
    machine.sh(printed.partition("remove them with:\ntulle:")[2].splitlines()[0])
    assert not machine.sh(f"{NETWORKS}; find /etc/docker -name 'tulle*'").stdout
