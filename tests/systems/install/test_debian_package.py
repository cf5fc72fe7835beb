"""The Debian package on fresh systems without internet: two commands a host, an upgrade, removal."""

import os
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from systems.install.two_hosts import Pings, connect_containers
from testlib.health import assert_healthy

SUITES = os.environ.get("SUITES", "bookworm trixie sid").split()


@pytest.mark.gate
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("suite", SUITES)
def test_from_the_package_to_a_ping_by_name(
    suite: str, debian_packages: tuple[Path, Path], tmp_path: Path
) -> None:
    first, second = debian_packages
    assert first.stat().st_size < 40e6
    with Lab() as lab:
        one, two = Debian(lab, suite), Debian(lab, suite)
        for machine, peer in ((one, ""), (two, one.address)):
            said = machine.sh(f"apt-get install -y {machine.put(first)}").stdout
            assert "on the first host: tulle init" in said
            assert "tulle enable" not in said
            machine.sh(f"tulle {'join' if peer else 'init'} --unauthenticated {peer}")
        manual = "/usr/share/doc/tulle/docs"
        one.sh(f"cd {manual} && ls index.md images/map.png examples/playbook.yaml ../CHANGELOG.md")
        assert f"{manual}/index.md" in one.sh("zcat /usr/share/man/man1/tulle.1.gz").stdout
        connect_containers(one, two)
        assert one.sh("weave dns-lookup web").stdout == one.sh("tulle dns lookup web").stdout != ""
        script = r"printf '#!/bin/sh\nSCRIPT_VERSION=2.8.1\necho Weave Net $1\n' >/usr/bin/weave"
        said = one.sh(f"{script} && chmod +x /usr/bin/weave && /usr/sbin/weave version && rm /usr/bin/weave")
        assert said.stdout.strip() == "Weave Net version"
        stack = one.sh("grep -F '[stack]' /proc/$(systemctl show --value --property=MainPID tulle)/maps")
        assert stack.stdout.split()[1] == "rw-p"

        pings = Pings(two, tmp_path / "upgrade")
        for machine in (one, two):
            machine.sh(f"apt-get install -y {machine.put(second)}")
            assert machine.sh("systemctl is-active tulle").stdout == "active\n"
        assert pings.lost() == 0
        assert_healthy(one, two)

        pings = Pings(two, tmp_path / "removal")
        assert "1 containers stay connected" in one.sh("apt-get remove -y tulle").stdout
        assert pings.lost() == 0
        one.sh("apt-get purge -y tulle")
        assert one.sh("find / -xdev -iname '*tulle*' ! -path '/mnt/*'").stdout == ""
        one.sh("test ! -L /usr/sbin/weave")


@pytest.mark.timeout(900)
def test_only_a_command_keeps_the_service_down(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    machine = Debian(lab, "bookworm")
    machine.sh(f"dpkg --install {machine.put(debian_packages[0])}; tulle init")

    def unit(field: str) -> str:
        return machine.sh(f"systemctl show --value --property={field} tulle").stdout.strip()

    machine.sh(f"kill -TERM {unit('MainPID')}")
    wait_until(lambda: (unit("NRestarts"), unit("SubState")) == ("1", "running"), 60, "the restart")

    drop_ins = "/run/systemd/system/tulle.service.d"
    machine.sh(f"mkdir {drop_ins}; printf '[Service]\\nRestartSec=1h\\n' >{drop_ins}/slow.conf")
    machine.sh(f"systemctl daemon-reload; kill -KILL {unit('MainPID')}")
    wait_until(lambda: unit("SubState") == "auto-restart", what="the pause before a restart")
    machine.sh("tulle daemon stop")
    assert unit("ActiveState") in ("inactive", "failed")


@pytest.mark.timeout(900)
def test_a_removal_reports_saved_tables(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    """They would return at the next boot, without a daemon to remove them."""
    machine = Debian(lab, "bookworm")
    package = machine.put(debian_packages[0])
    for table, is_reported in (("tulle-admin", False), ("tulle", True)):
        machine.sh(f"echo 'table inet {table} {{' >/etc/nftables.conf; dpkg --install {package}")
        assert ("/etc/nftables.conf" in machine.sh("dpkg --purge tulle").stderr) == is_reported
