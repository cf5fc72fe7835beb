"""Docker keeps its driver while units restart. Removing the package neither makes it hang, nor starts it."""

from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from lab.engine_image import image_archive
from systems.install.engine_packages import ENGINES, IN_THE_LAB

NETWORKS = "docker network ls --quiet --filter driver=tulle"
RESPONDERS = "grep -lsz 'responder[.]py$' /proc/[0-9]*/cmdline | cut -d / -f 3"
FAILED_UNITS = "systemctl list-units --failed --no-legend 'tulle*'"
ASK_DRIVER = r"""/usr/lib/tulle/bin/python3 - <<'END'
import socket
for _ in range(50):
    with socket.socket(socket.AF_UNIX) as driver:
        driver.settimeout(60)
        driver.connect("/run/docker/plugins/tulle.sock")
        driver.sendall(b"POST /OnlyTheDaemonSays404 HTTP/1.0\r\n\r\n")
        assert b" 404 " in driver.recv(100)
END"""


def wait_for_systemds_responder(machine: Debian) -> None:
    main_process = "systemctl show --value --property=MainPID tulle-docker.service"
    wait_until(lambda: machine.sh(RESPONDERS).stdout == machine.sh(main_process).stdout, 60, "one responder")
    assert not machine.sh(FAILED_UNITS).stdout


@pytest.mark.timeout(1800)
def test_remove_and_purge(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    machine = Debian(lab, "bookworm", packages=ENGINES["docker"])
    machine.sh(IN_THE_LAB["docker"])
    package = machine.put(debian_packages[0])
    machine.sh(f"docker import {machine.put(image_archive())} lab; dpkg --install {package}; tulle init")
    wait_until(lambda: machine.sh(NETWORKS).stdout, what="Docker has the network")
    run = "docker run --detach --network tulle --publish 80 --name {} lab sleep infinity"
    machine.sh("; ".join(map(run.format, ("first", "second", "third"))))

    for action in ("restart", "kill --signal KILL"):
        machine.sh(f"systemctl {action} tulle-docker.service")
        machine.sh(ASK_DRIVER)
        wait_for_systemds_responder(machine)
        machine.sh(ASK_DRIVER)

    machine.sh("dpkg --remove tulle; docker exec first ping -c 1 $(docker exec second hostname -i)")
    machine.sh("docker rm --force first")
    machine.sh(f"dpkg --install {package}; tulle up")
    wait_until(lambda: machine.sh("docker run --rm --network tulle lab ping -c 1 second"))
    machine.sh("systemctl restart tulle-docker.service")
    wait_for_systemds_responder(machine)

    machine.sh("systemctl stop tulle-docker.socket")
    wait_until(lambda: machine.sh(ASK_DRIVER), 60, "the daemon has started a responder itself")
    machine.sh("dpkg --purge tulle")
    wait_until(lambda: not machine.sh(RESPONDERS).stdout, what="no responder is left")
    assert not machine.sh(FAILED_UNITS).stdout
    assert "docker_gwbridge" not in machine.sh("docker network ls").stdout
    assert not machine.sh(NETWORKS).stdout
    assert not machine.sh("find /run/docker/plugins /etc/docker -name 'tulle*'").stdout
    machine.sh("docker rm --force second third")
    assert "retrying in" not in machine.sh("journalctl --unit docker").stdout

    machine.sh(f"dpkg --install {package}; tulle init")
    wait_until(lambda: machine.sh(NETWORKS).stdout, what="Docker has the network")
    machine.sh("tulle down; systemctl stop tulle-docker.socket; systemctl restart docker")  # as after a boot
    assert "remove them with" not in machine.sh("dpkg --purge tulle").stderr
    assert not machine.sh(f"{NETWORKS}; find /etc/docker /usr/lib -name 'tulle*'").stdout
    wait_until(lambda: not machine.sh(RESPONDERS).stdout, what="no responder is left")

    machine.sh(f"dpkg --install {package}; tulle init")
    wait_until(lambda: machine.sh(NETWORKS).stdout, what="Docker has the network")
    printed = machine.sh("systemctl stop docker; dpkg --purge tulle").stderr
    assert machine.sh("systemctl is-active docker.socket docker").stdout.split() == ["active", "inactive"]
    machine.sh(printed.partition("remove them with:\ntulle:")[2].splitlines()[0])
    assert not machine.sh(f"{NETWORKS}; find /etc/docker -name 'tulle*'").stdout
