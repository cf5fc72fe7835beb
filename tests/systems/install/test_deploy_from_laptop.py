"""docs/deploy.md as written: a workstation with the current Compose, and two Debian 13 hosts, over real SSH.

BusyBox stands in for PostgreSQL and for the application.
"""

import re
import shlex
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from lab import Lab, run, wait_until
from lab.debian import REPOSITORY, Debian
from lab.engine_image import image_archive
from systems.install.engine_packages import IN_THE_LAB, PACKAGES
from systems.install.two_hosts import can_log_in
from testlib.health import assert_healthy

PAGE = (REPOSITORY / "docs" / "deploy.md").read_text().partition("### Kamal")[0]
LOOP, COMPOSE_FILE, SET_UP, SCRIPT, DEPLOY, GO_BACK, REMOTE = re.findall(
    r"^```\w+\n(.*?)^```", PAGE, re.M | re.S
)
DOCKERFILE = """FROM scratch
ADD busybox.tar /
COPY index.html /www/
STOPSIGNAL SIGKILL
CMD ["httpd", "-f", "-p", "{port}", "-h", "/www"]
"""


class Laptop:
    def __init__(self, lab: Lab, hosts: list[Debian]) -> None:
        self._hosts = hosts
        self._machine = machine = Debian(lab, "trixie", packages=PACKAGES)
        machine.sh(IN_THE_LAB["docker"])
        compose = Path(run([REPOSITORY / "scripts/docker-compose"], timeout=600).stdout.strip())
        machine.sh(f"install -D {machine.put(compose)} ~/.docker/cli-plugins/docker-compose")
        machine.sh(f"install -D {machine.put(image_archive())} ~/shop/busybox.tar")
        for number, host in enumerate(hosts, 1):
            can_log_in(machine, host)
            machine.sh(f"echo {host.address} h{number} >>/etc/hosts")
        self._write({"compose.yaml": COMPOSE_FILE, "deploy.sh": SCRIPT})

    def enter(self, commands: str) -> None:
        self._machine.sh(f"set -e; cd ~/shop\n{commands}", timeout=600)

    def deploy(self, version: str, port: int = 8080) -> None:
        self._write({"index.html": version, "Dockerfile": DOCKERFILE.format(port=port)})
        self.enter(DEPLOY.replace("1", version))

    def served_versions(self) -> set[str]:
        """Through the published port of each host. Raises if a request fails."""
        urls = [f"http://{host.address}/" for host in self._hosts] * 4
        curl = "curl", "-fsS", "--fail-early", "--max-time", "60", "--noproxy", "*", "-w", " "
        return set(self._machine.host.run(*curl, *urls, timeout=120).stdout.split())

    def _write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            self.enter(f"printf %s {shlex.quote(text)} >{name}")


def start_cluster(lab: Lab, package: Path) -> list[Debian]:
    first, second = hosts = [Debian(lab, "trixie", packages=PACKAGES) for _ in range(2)]
    for host in hosts:
        host.sh(IN_THE_LAB["docker"])
        host.sh(f"docker import -c 'CMD httpd -f -p 5432 -h /etc' {host.put(image_archive())} postgres:17")
        host.sh(f"dpkg --install {host.put(package)}")
    first.sh("tulle init")
    second.sh(first.sh("tulle host invite").stdout)
    return hosts


def images(host: Debian) -> list[str]:
    return sorted(host.sh("docker ps --all --format '{{.Image}}'").stdout.split())


@pytest.mark.timeout(1800)
def test_the_guide(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    first, second = hosts = start_cluster(lab, debian_packages[0])
    laptop = Laptop(lab, hosts)
    laptop.enter(SET_UP)
    laptop.deploy("1")
    assert wait_until(laptop.served_versions) == {"1"}
    database = second.sh("docker exec shop-web-1 wget -qO- http://db:5432/hostname").stdout

    with ThreadPoolExecutor() as pool:
        update = pool.submit(laptop.deploy, "2")
        while wait([update], timeout=0.5).not_done:
            assert laptop.served_versions() <= {"1", "2"}
        update.result()
    assert (images(first), images(second)) == (["postgres:17", "shop-web:2"], ["shop-web:2"])

    with pytest.raises(AssertionError, match="unhealthy"):
        laptop.deploy("3", port=9)
    assert laptop.served_versions() == {"2"}

    laptop.enter(GO_BACK)
    assert laptop.served_versions() == {"1"}
    laptop.enter(LOOP.replace("break", "exit 1"))
    laptop.enter(REMOTE)
    assert (images(first), images(second)) == (["postgres:17", "shop-web:1"], ["shop-web:1"])
    assert "host-drained" not in first.sh("tulle status").stdout
    assert first.sh("docker exec shop-db-1 hostname").stdout == database
    assert_healthy(*hosts)
