"""A downloaded package checks all hosts with the previous release, before it changes the first one."""

import json
import re
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import REPOSITORY, Debian
from systems.install.rpm_host import switch_to_rpm
from systems.install.two_hosts import SSH, Pings, can_log_in, connect_containers
from systems.release.build import released_package
from tulle import __version__
from tulle.mesh.releases import OLDEST_PEER_NAME

pytestmark = pytest.mark.timeout(1800)

PREVIOUS = f"{OLDEST_PEER_NAME}.0"
NOT_SET_UP = """/usr/lib/tulle/bin/python3 -I -c "import sqlite3
database = sqlite3.connect('/var/lib/tulle/tulle.db', autocommit=True)
database.execute('INSERT INTO records VALUES (?, ?, ?)', ('daemon', 'not-set-up', b'1'))"
"""
"""Stores what 0.15 has left on a host that was started without `init` or `join`."""


def documented_commands(package: str, target: str) -> str:
    page = (REPOSITORY / "docs" / "upgrades.md").read_text()
    blocks = re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (block,) = [block for block in blocks if block.startswith("dpkg-deb")]
    return re.sub(r"root@.*", target, re.sub(r"(\./)?tulle_VERSION_amd64.deb", package, block)).strip()


def versions(*machines: Debian) -> set[str]:
    return {machine.sh("tulle report -f '{{.Version}}'").stdout.strip() for machine in machines}


@pytest.mark.parametrize("manager", ["dpkg", "rpm"])
def test_a_finding_on_the_last_host_stops_the_first(
    lab: Lab, debian_packages: tuple[Path, Path], tmp_path: Path, manager: str
) -> None:
    one = Debian(lab, "bookworm", packages=SSH)
    two = Debian(lab, "bookworm", packages=[*SSH, "rpm"] if manager == "rpm" else SSH)
    if manager == "rpm":
        switch_to_rpm(two)
    can_log_in(one, two)
    target = f"root@{two.address}"
    one.sh(f"dpkg --install {one.put(released_package(PREVIOUS))}; tulle init --unauthenticated")
    one.sh(f"tulle host add {target}", timeout=900)
    connect_containers(one, two)
    two.sh(f"systemctl stop tulle; {NOT_SET_UP}systemctl start tulle")
    upgrade = documented_commands(one.put(debian_packages[0]), target)

    stopped = one.sh(upgrade, check=False, timeout=900)
    assert stopped.returncode == 1
    assert f" * {target}: the daemon would not start" in stopped.stderr
    assert "this host: the daemon" not in stopped.stderr
    assert versions(one, two) == {PREVIOUS}
    for machine in (one, two):
        assert not machine.sh("find /usr/lib /tmp -maxdepth 1 -name 'tulle-*'").stdout

    upgrade = upgrade.splitlines()[-1]
    reported = json.loads(one.sh(f"{upgrade} --check --json", check=False, timeout=900).stdout)
    assert [(row["ok"], len(row["findings"])) for row in reported["hosts"]] == [(True, 0), (False, 1)]
    assert not reported["modified"]

    two.sh(re.findall("`(tulle set .+?)`", stopped.stderr)[0])
    wait_until(lambda: two.sh("tulle status | grep '^2 hosts connected'"), 60, "the host is back")
    pings = Pings(two, tmp_path / "pings")
    one.sh(upgrade, timeout=900)
    assert versions(one, two) == {__version__}
    assert pings.lost() == 0
