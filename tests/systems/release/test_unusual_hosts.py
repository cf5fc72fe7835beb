"""Both package formats on hosts whose state often breaks installations, upgrades and removals."""

from pathlib import Path
from typing import NamedTuple

import pytest

from lab import Lab
from lab.debian import Debian
from systems.install.rpm_host import switch_to_rpm
from systems.release.build import MACHINES, NATIVE
from systems.release.machines import fresh_machine

pytestmark = pytest.mark.timeout(3600)

DAEMON = "systemctl is-active tulle; systemctl show --property=MainPID tulle"
MOVED_STATE = "TULLE_STATE_DIR=/srv/state"
FILL = "mount -t tmpfs -o size=4k full {0}; echo >{0}/filler"
NO_WATCHDOG = (
    r"printf '[Service]\nWatchdogSec=0\n' |"
    " install -D /dev/stdin /run/systemd/system/tulle.service.d/test.conf"
)
"""systemd ignores the notifications of a masked service, so its watchdog would kill the daemon in 15 s."""


class Manager(NamedTuple):
    """A machine, and the commands of its package manager. ``install`` also replaces the same version."""

    machine: Debian
    install: str
    verify: str
    purge: str


@pytest.fixture(params=["deb", "rpm"])
def manager(request: pytest.FixtureRequest, lab: Lab, release: Path) -> Manager:
    machine = fresh_machine(lab)
    if request.param == "deb":
        file = machine.put(*release.glob(f"*_{NATIVE}.deb"))
        return Manager(machine, f"dpkg --install {file}", "dpkg --verify tulle", "dpkg --purge tulle")
    file = switch_to_rpm(machine).put(*release.glob(f"*.{MACHINES[NATIVE]}.rpm"))
    machine.sh(f"rpm --import {machine.put(release / 'tulle.asc')}")
    install = f"rpm --upgrade --replacepkgs --excludedocs --define '_pkgverify_level all' {file}"
    return Manager(machine, install, "rpm --verify tulle", "sh /usr/lib/tulle/package/uninstall --purge")


def test_upgrades_respect_the_administrator(manager: Manager) -> None:
    machine, install, verify, purge = manager
    machine.sh(NO_WATCHDOG)
    machine.sh(f"{install}; echo {MOVED_STATE} >>/etc/default/tulle; {MOVED_STATE} tulle init")
    settings = machine.sh("echo '# edited' >>/etc/default/tulle; cat /etc/default/tulle").stdout
    daemon = machine.sh(DAEMON).stdout

    machine.sh(FILL.format("/usr/share/tulle"))
    assert "space" in machine.sh(f"! {install}").stderr
    assert machine.sh(f"umount /usr/share/tulle; {verify}; {DAEMON}").stdout == daemon

    assert "the service is masked" in machine.sh(f"systemctl mask tulle; {install} 2>&1").stdout
    assert machine.sh(DAEMON).stdout == daemon

    machine.sh(f"systemctl unmask tulle; systemctl stop tulle; {install}; systemctl is-enabled tulle")
    assert machine.sh("systemctl is-active tulle", check=False).stdout == "inactive\n"
    assert machine.sh("cat /etc/default/tulle").stdout == settings

    machine.sh(
        f"export PYTHONHOME=/opt/conda {MOVED_STATE}; tulle daemon run --unauthenticated; tulle daemon stop"
    )
    assert "a state directory outside" in machine.sh(f"systemctl mask tulle; {purge}").stderr
    assert machine.sh("find /etc -name 'tulle*'").stdout == "/etc/systemd/system/tulle.service\n"  # the mask


def test_a_machine_image_starts_and_a_damaged_installation_is_purged(manager: Manager) -> None:
    machine, install, _, purge = manager
    like_a_chroot = "mount -t tmpfs none /run; mount -t tmpfs none /proc"
    assert machine.sh(f'unshare --mount sh -ec "{like_a_chroot}; {install}"').stderr == ""

    machine.sh("mkdir /var/lib/tulle; mount -t tmpfs state /var/lib/tulle; tulle init")
    machine.sh(f"rm /usr/lib/tulle/bin/python3; {FILL.format('/tmp')}; {purge}")
    assert (
        machine.sh("ss -Hltn sport = 6783; ls -A /var/lib/tulle; find /etc /usr -name 'tulle*'").stdout == ""
    )
