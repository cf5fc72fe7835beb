"""The apt repository on fresh Debian 13 machines, with the commands of docs/install.md."""

from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from systems.install.two_hosts import PING, Pings, can_log_in, connect_containers, documented
from systems.release.build import FOREIGN, MACHINES, NATIVE, VERSIONS, released_package
from systems.release.machines import INIT, fresh_machine, running_version
from testlib.health import assert_healthy
from tulle import __version__

pytestmark = pytest.mark.timeout(3600)

FROM_FILE, FROM_REPOSITORY = documented("Debian package")


def install_from(url: str, machine: Debian) -> str:
    """Returns what apt printed. A strict umask matters, because apt reads keys as another user."""
    done = machine.sh(f"umask 077; RELEASE={url}\n{FROM_REPOSITORY}")
    assert not [line for line in done.stderr.splitlines() if line.startswith(("W:", "Warning:"))]
    return done.stdout


def test_install_init_and_add(lab: Lab, url: str) -> None:
    one, two = fresh_machine(lab), fresh_machine(lab)
    can_log_in(one, two)
    assert "on the first host: tulle init" in install_from(url, one)
    one.sh(f"tulle init; tulle host add root@{two.address}", timeout=900)
    connect_containers(one, two, transport="sleeve|wireguard")
    assert running_version(one) == running_version(two) == __version__
    assert_healthy(one, two)


def test_upgrade_from_the_previous_version(lab: Lab, url: str, tmp_path: Path) -> None:
    previous = released_package(VERSIONS[1])
    one, two = fresh_machine(lab), fresh_machine(lab)
    can_log_in(one, two)
    one.sh(f"apt install {one.put(previous)}; {INIT}; tulle host add root@{two.address}", timeout=900)
    connect_containers(one, two)
    pings = Pings(two, tmp_path / "upgrade")
    for machine in (one, two):
        assert running_version(machine) == VERSIONS[1]
        install_from(url, machine)
        assert running_version(machine) == __version__
        wait_until(lambda: two.sh(f"{PING} -c 1 -W 1 web"), 60, "a ping by name")
    assert pings.lost() == 0
    assert_healthy(one, two)


def test_policy_rc_d_is_obeyed(lab: Lab, url: str) -> None:
    machine = fresh_machine(lab)
    install_from(url, machine)
    machine.sh("tulle init; printf '#!/bin/sh\\nexit 101' | install /dev/stdin /usr/sbin/policy-rc.d")
    daemon = "systemctl is-active tulle; systemctl show --property=MainPID tulle"
    before = machine.sh(daemon).stdout
    for action in ("reinstall", "remove"):
        assert "tulle: policy-rc.d forbids" in machine.sh(f"apt {action} tulle 2>&1").stdout
        assert machine.sh(daemon).stdout == before


def test_apt_offers_the_other_architecture_and_checks_the_signature(lab: Lab, url: str) -> None:
    machine = fresh_machine(lab)
    machine.sh(f"RELEASE={url}\n{FROM_REPOSITORY.rpartition('apt update')[0]}")
    foreign = f"apt-get -o APT::Architecture={FOREIGN} -o APT::Architectures={FOREIGN}"
    machine.sh(f"cd /tmp; {foreign} update; {foreign} download tulle")
    assert machine.sh("dpkg-deb --field /tmp/tulle_*.deb Architecture").stdout == f"{FOREIGN}\n"

    machine.sh("rm -r /var/lib/apt/lists/*")
    machine.sh("cp /etc/apt/trusted.gpg.d/debian-archive-trixie-stable.asc /etc/apt/keyrings/tulle.asc")
    assert "is not signed" in machine.sh("apt-get update", check=False).stderr


def test_a_host_of_another_architecture_gets_its_package(lab: Lab, release: Path) -> None:
    """The second machine only claims that architecture, so its dpkg refuses the package and says which."""
    one, two = fresh_machine(lab), fresh_machine(lab)
    can_log_in(one, two)
    files = {package.name: one.put(package) for package in release.glob("*.deb")}
    one.sh(f"cd /mnt\n{FROM_FILE.replace('_amd64', f'_{NATIVE}')}\ntulle init")
    uname = f'#!/bin/sh\n[ "$1" != -m ] || exec echo {MACHINES[FOREIGN]}\nexec /usr/bin/uname "$@"'
    two.sh(f"echo '{uname}' >/usr/local/bin/uname; chmod +x /usr/local/bin/uname")

    refused = one.sh(f"tulle host add root@{two.address}", check=False)
    assert f"it needs tulle_{__version__}_{FOREIGN}.deb" in refused.stderr

    native = files[f"tulle_{__version__}_{NATIVE}.deb"]
    sent = one.sh(f"tulle host add --package {native} root@{two.address}", check=False)
    assert f"package architecture ({FOREIGN}) does not match system ({NATIVE})" in sent.stderr
    assert "Everything was undone there" in sent.stderr
