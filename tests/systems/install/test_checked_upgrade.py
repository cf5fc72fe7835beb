"""A downloaded package and `make` check all hosts with the previous release, before the first one changes."""

import json
import re
import shutil
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import REPOSITORY, Debian
from systems.install.rpm_host import switch_to_rpm
from systems.install.two_hosts import PING, SSH, Pings, can_log_in, connect_containers
from systems.release.build import NATIVE, released_package
from tulle import __version__
from tulle.mesh.releases import OLDEST_PEER_NAME

pytestmark = pytest.mark.timeout(1800)

PREVIOUS = f"{OLDEST_PEER_NAME}.0"
NOT_SET_UP = """/usr/lib/tulle/bin/python3 -I -c "import sqlite3
database = sqlite3.connect('/var/lib/tulle/tulle.db', autocommit=True)
database.execute('INSERT INTO records VALUES (?, ?, ?)', ('daemon', 'not-set-up', b'1'))"
"""
"""Stores what 0.15 has left on a host that was started without `init` or `join`."""
DENY_8080 = "table inet admin { chain input { type filter hook input priority 0; tcp dport 8080 drop; }; }"
SWITCH_IN_UNIT = """mkdir -p /etc/systemd/system/tulle.service.d
printf '[Service]\\nExecStart=\\nExecStart=/usr/bin/tulle daemon run --foreground --enforce-allowlists\\n' \\
    >/etc/systemd/system/tulle.service.d/custom.conf
systemctl daemon-reload"""


def documented_commands(package: str, target: str) -> str:
    page = (REPOSITORY / "docs" / "upgrades.md").read_text()
    blocks = re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (block,) = [block for block in blocks if block.startswith("dpkg-deb")]
    return re.sub(r"root@.*", target, re.sub(r"(\./)?tulle_VERSION_amd64.deb", package, block)).strip()


def checkout_with(package: Path, directory: Path) -> Path:
    """The Makefile and the scripts, with a finished package. ``systems/fresh`` tests the build."""
    checkout = directory / "checkout"
    shutil.copytree(REPOSITORY / "scripts", checkout / "scripts")
    shutil.copy(REPOSITORY / "Makefile", checkout)
    for name in ("src", "lab", "demo", f"build/{NATIVE}"):
        (checkout / name).mkdir(parents=True)
    shutil.copy(package, checkout / "build")
    built = f"build/{package.name}"
    (checkout / "scripts/setup").write_text("#!/bin/sh\n")
    (checkout / "scripts/build-deb").write_text(
        f"#!/bin/sh\n[ -d build/{NATIVE}/package ] || dpkg-deb --extract {built} build/{NATIVE}/package\n"
        f"echo '{built}: built'\n"
    )
    return checkout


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
    one.sh(SWITCH_IN_UNIT)
    local = one.sh(f"{upgrade.partition(' host upgrade')[0]} host upgrade --check", check=False)
    assert "its unit's ExecStart has --enforce-allowlists" in local.stdout
    one.sh("rm /etc/systemd/system/tulle.service.d/custom.conf; systemctl daemon-reload")

    reported = json.loads(one.sh(f"{upgrade} --check --json", check=False, timeout=900).stdout)
    assert [(row["ok"], len(row["findings"])) for row in reported["hosts"]] == [(True, 0), (False, 1)]
    assert not reported["modified"]

    two.sh(re.findall("`(tulle set .+?)`", stopped.stderr)[0])
    wait_until(lambda: two.sh("tulle status | grep '^2 hosts connected'"), 60, "the host is back")
    pings = Pings(two, tmp_path / "pings")
    one.sh(upgrade, timeout=900)
    assert versions(one, two) == {__version__}
    assert pings.lost() == 0


def test_make_install_and_make_upgrade_stop_until_the_remedy(
    lab: Lab, debian_packages: tuple[Path, Path], tmp_path: Path
) -> None:
    one, two = (Debian(lab, "bookworm", packages=[*SSH, "make"]) for _ in range(2))
    can_log_in(one, two)
    target = f"root@{two.address}"
    one.sh(f"dpkg --install {one.put(released_package(PREVIOUS))}; tulle init")
    one.sh(f"tulle host add {target}", timeout=900)
    connect_containers(one, two, transport="sleeve|wireguard")
    one.sh("tulle port add 8080:80 web")
    make = f"make -C {one.put(checkout_with(debian_packages[0], tmp_path))}"
    install, upgrade = f"{make} install", f"{make} upgrade HOSTS={target}"

    for machine, command, listed in ((one, install, "this host"), (two, upgrade, target)):
        machine.host.nft(DENY_8080)
        stopped = one.sh(f"exec 2>&1; {command}", check=False, timeout=900)
        print(stopped.stdout)
        assert stopped.returncode
        assert f" * {listed}: the published port 8080/tcp of web would refuse" in stopped.stdout
        assert versions(one, two) == {PREVIOUS}
        machine.host.nft("delete table inet admin")

    print(one.sh(f"exec 2>&1; {install}", timeout=900).stdout)
    wait_until(lambda: versions(one) == {__version__}, 60, "the daemon has restarted")
    assert versions(two) == {PREVIOUS}
    print(one.sh(f"exec 2>&1; {upgrade}", timeout=900).stdout)
    assert versions(one, two) == {__version__}
    for machine in (one, two):
        wait_until(lambda machine=machine: machine.sh("tulle status --check"), 60, "no problems")
    two.sh(f"{PING} -c 1 -w 30 web")
