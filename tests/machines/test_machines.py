"""After each event, the README's project works again without a command, and its policy was never open."""

from datetime import date, timedelta
from pathlib import Path

import pytest

from lab import wait_until
from machines.project import Project, assert_policy_held
from machines.qemu import HAS_KVM, TIMEOUT, shut_down
from release.build import released_package

pytestmark = pytest.mark.timeout(7200)

SLOW_START = "/run/systemd/system/tulle.service.d/slow.conf"


def test_tulle_is_upgraded_from_0_8(without_tulle: Project, package: Path) -> None:
    project = without_tulle
    if not HAS_KVM:  # that version does not extend systemd's timeout
        for machine in project.machines:
            machine.write(SLOW_START, b"[Service]\nTimeoutStartSec=600\n")
    project.install(released_package("0.8.0"), init="tulle init")
    for machine in project.machines:
        machine.sh(f"rm -f {SLOW_START}")
    project.first.write(f"/tmp/{package.name}", package.read_bytes())
    upgraded = project.first.sh(f"tulle host upgrade /tmp/{package.name} root@{project.second.address}")
    assert upgraded.stdout.count("instead of 0.8.0") == 2
    project.check()


def test_the_package_is_purged(project: Project) -> None:
    project.purge()
    for machine in project.machines:
        assert machine.sh("find / -xdev -iname '*tulle*'").stdout == ""
        assert "tulle" not in machine.sh("ip link; nft list ruleset; docker network ls").stdout
        machine.sh("systemctl restart docker; docker run --rm adminer ping -c 1 192.0.2.254")


def test_the_readme(without_tulle: Project, package: Path) -> None:
    project = without_tulle
    project.install(package)
    in_kernel = "tulle status connections | grep -E 'established +(encrypted +)?wireguard'"
    wait_until(lambda: project.first.sh(in_kernel), TIMEOUT, "kernel WireGuard", interval=3)


def test_the_disk_is_cloned(project: Project) -> None:
    shut_down(project.second)
    clone = project.lan.machine("192.0.2.8")
    clone.copy_disk_from(project.second)
    project.boot()
    project.check()
    clone.power_on()
    try:
        clone.wait_booted()
        wait_until(lambda: clone.sh("tulle status | grep 'is a copy'"), TIMEOUT, "it is reported", interval=3)
        project.check()
        assert_policy_held(clone)
    finally:
        clone.cut_power()
    project.check()


def test_the_dhcp_lease_has_another_address(project: Project) -> None:
    """For the first machine, whose old address is the only one in the second machine's settings."""
    shut_down(project.first)
    project.first.address = "192.0.2.2"
    project.lan.restart_dhcp()
    project.boot()
    project.check()


def test_the_clock_is_years_wrong_at_boot(project: Project) -> None:
    """Ahead, and then behind all that was stored meanwhile. systemd corrects dates before its own release."""
    for years in (5, -5):
        shut_down(project.first)
        project.first.power_on(clock=str(date.today() + timedelta(days=365 * years)))
        project.check()
    project.first.sh(f"date --set=@{project.second.sh('date +%s').stdout}")  # as NTP would
    project.check()


def test_the_dhcp_lease_comes_late(project: Project) -> None:
    shut_down(project.first)
    project.lan.stop_dhcp()
    try:
        project.first.power_on(show_units=True)
        project.first.wait_for_console(r"Started .*docker\.service")
    finally:
        project.lan.restart_dhcp()
    project.check()


def test_docker_is_upgraded(project: Project) -> None:
    version = "docker version --format '{{.Server.Version}}'"
    before = project.first.sh(version).stdout
    project.first.sh("DEBIAN_FRONTEND=noninteractive apt install ./newer-docker/*.deb")
    project.check()
    project.first.sh("systemctl restart docker")  # Debian's packages restart only containerd
    assert project.first.sh(version).stdout != before
    project.check()


@pytest.mark.parametrize("early", [0, 1], ids=["db", "web"])
def test_one_machine_boots_before_the_other(early: int, project: Project) -> None:
    shut_down(*project.machines)
    project.machines[early].power_on()
    project.machines[early].wait_booted()
    project.boot()
    project.check()


def test_one_machine_reboots(project: Project) -> None:
    shut_down(project.first)
    project.boot()
    project.check()


def test_both_machines_reboot(project: Project) -> None:
    shut_down(*project.machines)
    project.boot()
    project.check()


def test_both_machines_lose_power(project: Project) -> None:
    for machine in project.machines:
        machine.cut_power()
    project.boot()
    project.check()
