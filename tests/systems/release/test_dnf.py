"""The RPMs and the dnf repository, with the commands of docs/install.md and Debian 13's rpm and dnf."""

import sys
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import REPOSITORY
from lab.namespace import run
from systems.install.rpm_host import rpm_version, switch_to_rpm
from systems.install.two_hosts import PING, Pings, can_log_in, connect_containers, documented
from systems.release.build import FOREIGN, MACHINES, NATIVE, VERSIONS, released_package
from systems.release.machines import INIT, fresh_machine, running_version
from testlib.health import assert_healthy
from tulle import __version__

pytestmark = pytest.mark.timeout(3600)

FROM_FILE, FROM_REPOSITORY = documented("RPM package")
RPM = f"tulle-{__version__}-1.{MACHINES[NATIVE]}.rpm"
LEFT = "find /usr /opt /etc/systemd /etc/default /var/lib -iname '*tulle*' ! -path '/var/lib/dnf/*'"


def test_install_add_and_remove(lab: Lab, url: str) -> None:
    """The first host has no package file, and sends each host its own format."""
    one, two, debian = (fresh_machine(lab) for _ in range(3))
    can_log_in(switch_to_rpm(one), switch_to_rpm(two), debian)
    assert "on the first host: tulle init" in one.sh(f"RELEASE={url}; exec 2>&1\n{FROM_REPOSITORY}").stdout
    one.sh(f"tulle init; tulle host add root@{two.address} root@{debian.address}", timeout=900)
    connect_containers(debian, two, transport="sleeve|wireguard")
    assert rpm_version(one) == rpm_version(two) == __version__
    assert debian.sh("dpkg-query --show tulle").stdout.split() == ["tulle", __version__]
    assert_healthy(one, two, debian)

    one.sh("dnf remove tulle; test ! -e /usr/lib/tulle; test -e /var/lib/tulle/tulle.db")
    assert one.sh("ss -Hltn sport = 6783").stdout == ""
    two.sh("tulle container detach netns:client; sh /usr/lib/tulle/package/uninstall --purge")
    assert two.sh(f"{LEFT}; rpm --query --all tulle").stdout == ""


def test_upgrade_and_downgrade(lab: Lab, url: str, release: Path, tmp_path: Path) -> None:
    """dnf upgrades the first host, and ``host upgrade`` the second."""
    previous = VERSIONS[1]
    old_rpm = run([sys.executable, REPOSITORY / "scripts/build-rpm", released_package(previous), tmp_path])
    one, two = (switch_to_rpm(fresh_machine(lab)) for _ in range(2))
    can_log_in(one, two)
    one.put(Path(old_rpm.stdout.strip()))
    one.sh(f"cd /mnt\n{FROM_FILE.replace('x86_64', MACHINES[NATIVE])}")
    one.sh(f"{INIT}; tulle host add root@{two.address}", timeout=900)
    connect_containers(one, two)

    pings = Pings(two, tmp_path / "upgrade")
    one.sh(f"RELEASE={url}\n{FROM_REPOSITORY}\ndnf upgrade")
    one.sh(f"tulle host upgrade {one.put(release / RPM)} root@{two.address}", timeout=900)
    for machine in (one, two):
        assert running_version(machine) == rpm_version(machine) == __version__
        owned = set(machine.sh("systemctl is-enabled tulle; rpm --query --list tulle").stdout.splitlines())
        assert set(machine.sh("find /usr/lib/tulle").stdout.splitlines()) - owned == set()
    lost = pings.lost()

    one.sh(f"tulle host upgrade {one.put(released_package(previous))}", timeout=900)
    assert running_version(one) == rpm_version(one) == previous
    one.sh(f"dnf install /var/lib/tulle/{RPM}")  # the copy that the command keeps
    assert running_version(one) == rpm_version(one) == __version__
    wait_until(lambda: two.sh(f"{PING} -c 1 -W 1 web"), 60, "a ping by name")
    assert lost == 0
    assert_healthy(one, two)


def test_a_failed_addition_is_undone(lab: Lab, release: Path) -> None:
    one, two = (switch_to_rpm(fresh_machine(lab)) for _ in range(2))
    can_log_in(one, two)
    one.sh(f"dnf install {one.put(release / RPM)}; tulle init")
    two.sh("systemctl mask --runtime tulle.service")
    failed = one.sh(f"tulle host add --package /mnt/{RPM} root@{two.address}", check=False)
    assert "starts, and connects" in failed.stderr
    assert "Everything was undone there" in failed.stderr
    assert two.sh(f"{LEFT}; rpm --query --all tulle").stdout == ""


def test_dnf_offers_the_other_architecture_and_checks_the_signature(lab: Lab, url: str) -> None:
    machine = switch_to_rpm(fresh_machine(lab))
    machine.sh(f"RELEASE={url}\n{FROM_REPOSITORY.rpartition('dnf install')[0]}")
    other_key = "--setopt=tulle.gpgkey=file:///etc/apt/trusted.gpg.d/debian-archive-trixie-automatic.asc"
    assert "signature verification error" in machine.sh(f"dnf {other_key} install tulle", check=False).stderr
    unchecked_index = f"dnf {other_key} --setopt=tulle.repo_gpgcheck=0 install tulle"
    assert "GPG check FAILED" in machine.sh(unchecked_index, check=False).stderr
    offered = machine.sh(f"dnf --forcearch={MACHINES[FOREIGN]} repoquery tulle").stdout
    assert f"{__version__}-1.{MACHINES[FOREIGN]}" in offered
