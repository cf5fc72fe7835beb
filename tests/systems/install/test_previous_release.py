"""Installations of the previous release are upgraded and return to it. No older one can skip it."""

import re
import shutil
from pathlib import Path

import pytest

from e2e.releases import PREVIOUS_RELEASE, VERSION_0_15
from lab import Lab, wait_until
from lab.debian import Debian, RebootableDebian
from lab.namespace import run
from lab.released import released_source
from systems.install.rpm_host import rpm_version, switch_to_rpm
from systems.install.two_hosts import Pings, connect_containers
from systems.install.wheels import dependencies, install_python, make_version, released_wheel
from systems.release.build import documented_steps, released_package
from tulle import __version__
from tulle.deploy.package import convert, read
from tulle.mesh.releases import OLDEST_PEER_NAME

pytestmark = pytest.mark.timeout(900)

PREVIOUS, TOO_OLD, TOO_OLD_COMMIT = f"{OLDEST_PEER_NAME}.0", "0.15.0", VERSION_0_15
PIP = "/opt/tulle/bin/pip install --no-index --find-links /mnt/packages"
DAEMON = "systemctl show --property=MainPID tulle"
NO_WATCHDOG = {"/etc/systemd/system/tulle.service.d/lab.conf": "[Service]\nWatchdogSec=0\n"}


def wait_healthy(*machines: Debian) -> None:
    for machine in machines:
        healthy = "tulle status --check && tulle status | grep '^2 hosts connected'"
        wait_until(lambda: machine.sh(healthy), 120, "both hosts are connected")  # noqa: B023


def kernel_objects(machine: Debian) -> str:
    """Tables, interfaces, routing rules and routing tables, with the lab's tools. A reboot keeps the text."""
    script = """nft list tables; ip -brief link | sed 's/[@ ].*//'
    for family in -4 -6; do
        ip $family rule; ip $family route show table all | grep -o 'table [^ ]*' | sort -u
    done"""
    return machine.host.run("sh", "-ec", script).stdout


def running_version(machine: Debian) -> str:
    return machine.sh("tulle report -f '{{.Version}}'").stdout.strip()


def test_the_package_and_the_wheel_upgrade_reboot_downgrade_and_uninstall(
    lab: Lab, debian_packages: tuple[Path, Path], tmp_path: Path
) -> None:
    old_package, old_wheel = released_package(PREVIOUS), released_wheel(PREVIOUS_RELEASE, tmp_path)
    new_wheel = next(make_version(tmp_path, ".post1").glob("*.whl"))
    by_apt = RebootableDebian(lab, "bookworm", files=NO_WATCHDOG)
    by_pip = RebootableDebian(lab, "bookworm", packages=["libbpf1"], files=NO_WATCHDOG)
    machines = by_apt, by_pip
    before = [kernel_objects(machine) for machine in machines]
    by_pip.put(dependencies(tmp_path))
    by_apt.sh(f"dpkg --install {by_apt.put(old_package)}; tulle init")
    install_python(by_pip)
    by_pip.sh(f"python3 -m venv /opt/tulle; {PIP} {by_pip.put(old_wheel)}")
    by_pip.sh("ln -s /opt/tulle/bin/tulle /usr/local/bin/")
    by_pip.sh(by_apt.sh("tulle host invite").stdout)
    connect_containers(by_apt, by_pip, transport="sleeve|wireguard")

    daemon = by_apt.sh(DAEMON).stdout
    by_apt.sh(f"tulle host upgrade {by_apt.put(debian_packages[1])}")
    assert by_apt.sh(DAEMON).stdout != daemon
    wait_healthy(*machines)
    by_pip.sh(f"{PIP} {by_pip.put(new_wheel)}")  # without `tulle up`, so the old release's units stay

    for machine in machines:
        machine.sh("systemctl reboot", check=False)
        machine.finish_reboot()
    wait_healthy(*machines)
    assert running_version(by_pip) == f"{__version__}.post1"
    connect_containers(by_apt, by_pip, transport="sleeve|wireguard")
    by_pip.sh("tulle up")  # now the new units must work with the old release

    steps = documented_steps(f"Downgrade to {PREVIOUS}").replace(
        f"tulle_{PREVIOUS}_amd64.deb", old_package.name
    )
    by_apt.sh(f"echo 'APT::Get::Assume-Yes true;' >/etc/apt/apt.conf.d/yes; cd /mnt\n{steps}")
    by_pip.sh(f"{PIP} {by_pip.put(old_wheel)}; tulle up")
    wait_healthy(*machines)
    assert [running_version(machine) for machine in machines] == [PREVIOUS] * 2
    assert Pings(by_pip, tmp_path / "pings").lost() == 0

    by_pip.sh("tulle cluster leave --force; tulle down; rm -r /opt/tulle /usr/local/bin/tulle")
    by_apt.sh("tulle cluster leave --force; apt purge tulle")
    assert [kernel_objects(machine) for machine in machines] == before
    own_files = "find / -xdev -iname '*tulle*' ! -path '/mnt/*' ! -name tulle.service.d"
    assert by_apt.sh(own_files).stdout == ""
    assert by_pip.sh("find /etc/systemd /opt /usr/local -name 'tulle*' ! -name tulle.service.d").stdout == ""


def too_old_package(directory: Path) -> Path:
    """The previous release's package with the source of the release before, which saves a build."""
    files, result = directory / "files", directory / f"tulle_{TOO_OLD}.deb"
    run(["dpkg-deb", "--raw-extract", released_package(PREVIOUS), files])
    modules = files / "usr/lib/tulle/lib/python3/dist-packages/tulle"
    shutil.rmtree(modules)
    source = released_source(TOO_OLD_COMMIT) / "tulle"
    shutil.copytree(source, modules, ignore=shutil.ignore_patterns("__pycache__"))
    for control in (files / "DEBIAN/control", files / "usr/lib/tulle/package/control"):
        control.write_text(re.sub("(?m)^Version: .*", f"Version: {TOO_OLD}", control.read_text()))
    (files / "usr/lib/tulle/package/firewall-check").touch()  # 0.15 needs this file to rebuild its package
    listing = run(["env", "-C", files, "find", "./usr"]).stdout
    (files / "usr/lib/tulle/package/files").write_text(listing)
    run(["dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", files, result], timeout=300)
    return result


def as_rpm(package: Path, directory: Path) -> Path:
    source = read(package)
    target = directory / source.name_for(source.machine, "rpm")
    convert(source, target, compression=1)
    return target


@pytest.mark.parametrize("manager", ["dpkg", "rpm"])
def test_a_running_host_cannot_skip_the_previous_release(
    lab: Lab, debian_packages: tuple[Path, Path], tmp_path: Path, manager: str
) -> None:
    old, new = too_old_package(tmp_path), debian_packages[0]
    machine = RebootableDebian(lab, "bookworm", packages=["rpm"] if manager == "rpm" else [])
    if manager == "rpm":
        switch_to_rpm(machine)
        old, new = as_rpm(old, tmp_path), as_rpm(new, tmp_path)
    install = "rpm --upgrade" if manager == "rpm" else "dpkg --install"
    machine.sh(f"{install} {machine.put(old)}; tulle init; tulle network create shop")
    daemon = machine.sh(DAEMON).stdout

    def assert_refused(command: str) -> None:
        refused = machine.sh(f"{command} {machine.put(new)}", check=False)
        assert refused.returncode
        assert f"install {OLDEST_PEER_NAME} first" in refused.stderr
        if manager == "rpm":
            assert rpm_version(machine) == TOO_OLD
        else:
            state = machine.sh("dpkg-query --show --showformat='${Status} ${Version}' tulle").stdout
            assert state == f"install ok installed {TOO_OLD}", "apt must still work"

    assert_refused("tulle host upgrade")
    assert machine.sh(DAEMON).stdout == daemon
    machine.sh("systemctl stop tulle")
    assert_refused(install)

    machine.sh("systemctl disable tulle; systemctl reboot", check=False)
    machine.finish_reboot()
    machine.sh(f"{install} {machine.put(new)}; tulle up")
    assert running_version(machine) == __version__
    assert "shop" in machine.sh("tulle network ls").stdout
