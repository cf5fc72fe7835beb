"""A host before tulle, with it, and after a purge: the manual lists each difference, and none remains."""

import re
import time
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from e2e.port_clients import CLIENT, outside_client
from lab import Lab, wait_until
from lab.debian import REPOSITORY, Debian
from lab.engine_image import image_archive
from systems.install.host_behaviour import Fact, record
from tulle.runtimes.docker.events_and_restarts import MAX_PAUSE

PACKAGES = "docker.io", "docker-cli", "firewalld", "dbus", "systemd-resolved"
FILES = {
    "/etc/docker/daemon.json": '{"storage-driver": "vfs"}',
    "/etc/systemd/resolved.conf.d/lab.conf": "[Resolve]\nLLMNR=no\nMulticastDNS=no\n",
    "/etc/systemd/network/10-spare.network": "[Match]\nName=spare*\n[Network]\nLinkLocalAddressing=no\n",
    "/etc/systemd/system/systemd-networkd-wait-online.service": "",
}
PATTERNS = {
    "Interfaces": {"te": "te*@if*"},
    "Routing": {"6783": "table 678?", "lookup": "lookup 678?"},
    "Name resolution": {"tulle": "(tulle*)", "te": "(te*)", "fe80::/64": "fe80::*"},
    "Sysctls": {"tulle": ".tulle*.", "te": ".te*."},
    "nftables": {"tulle": "table * tulle*", "tulle:": 'comment "tulle: *"'},
    "Listening ports": {"6783": ":678?"},
}
"""By aspect: the code spans of the manual that stand for a glob pattern. The others stand for themselves."""


def documented_differences() -> list[tuple[str, str]]:
    """The aspect and the pattern of each code span in the second column of the manual's table."""
    page = (REPOSITORY / "docs/host.md").read_text()
    table = page.partition("## What changes\n")[2].partition("\n#")[0]
    rows = re.findall(r"^\| (.+?) \| (.+?) \|", table, re.MULTILINE)
    spans = [(aspect, span) for aspect, cell in rows for span in re.findall("`(.+?)`", cell)]
    return [(aspect, PATTERNS.get(aspect, {}).get(span, span)) for aspect, span in spans]


def assert_as_documented(differences: set[Fact]) -> bool:
    undocumented, outdated = set(differences), []
    for aspect, pattern in documented_differences():
        glob = f"*{pattern.replace('[', '[[]')}*"
        matching = {fact for fact in differences if fact[0] == aspect and fnmatchcase(fact[1], glob)}
        undocumented -= matching
        if not matching:
            outdated.append((aspect, pattern))
    assert not undocumented, "\n".join(map(str, sorted(undocumented)))
    assert not outdated
    return True


def assert_none(differences: set[Fact]) -> bool:
    assert not differences, "\n".join(map(str, sorted(differences)))
    return True


def wait_for(machine: Debian, command: str) -> None:
    wait_until(lambda: machine.sh(command), 240, command, interval=0.5)


def check_docker_stays_stopped(machine: Debian) -> None:
    machine.sh("systemctl stop docker; tulle status")
    time.sleep(2 * MAX_PAUSE)
    states = machine.sh("systemctl is-active docker.socket docker.service").stdout
    assert states.split() == ["active", "inactive"]
    machine.sh("systemctl restart tulle")
    assert machine.sh("systemctl is-active docker", check=False).stdout == "inactive\n"
    wait_for(machine, "docker exec web true && getent hosts web.tulle.internal")  # a user's client starts it


def check_networkd_keeps_the_rules(machine: Debian) -> None:
    machine.sh("ip rule add pref 32000 fwmark 0x40 lookup 40")
    machine.sh("ip link add spare0 up type veth peer name spare1; ip link set spare1 up")
    wait_for(machine, "! ip rule | grep 'lookup 40'")
    machine.sh("ip rule | grep 'lookup 6783'; ip link delete spare0")


@pytest.mark.timeout(1800)
def test_before_with_and_after_tulle(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    machine, router = Debian(lab, "trixie", packages=PACKAGES, files=FILES), outside_client(lab)
    router.ip("link set lo up", "address add 192.0.2.80/32 dev lo", "address add 10.40.0.80/32 dev lo")
    machine.host.ip(f"route add default via {CLIENT}")
    # With a read-only /sys, networkd does not wait for udev.
    machine.sh("mount -o remount,bind,ro /sys; systemctl restart systemd-networkd")
    machine.sh(f"docker import {machine.put(image_archive())} lab; firewall-cmd --runtime-to-permanent")
    before = record(machine)

    machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}; tulle init")
    wait_for(machine, "docker network inspect tulle")
    machine.sh("docker run -d --name web --network tulle --restart always --stop-timeout 0 lab sleep 9999")
    machine.sh("tulle port add 8443:443 web")
    check_docker_stays_stopped(machine)
    check_networkd_keeps_the_rules(machine)
    wait_until(lambda: assert_as_documented(before ^ record(machine)), 240, "the manual's table is right")
    assert machine.sh("journalctl --quiet --unit tulle --priority warning").stdout == ""

    machine.sh("firewall-cmd --runtime-to-permanent; apt-get purge -y tulle")
    wait_until(lambda: assert_none(before ^ record(machine)), 240, "the host is as before")
