"""The commands that change the service: after `systemctl enable`, with other paths, and when interrupted."""

import json
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from lab.mode import PASSWORD

pytestmark = pytest.mark.timeout(1800)

SYSTEMCTL = """#!/bin/sh
# Counts down at each step that changes something, and signals the calling command at zero.
step() {
    left=$(($(cat /run/steps) - 1))
    echo $left >/run/steps
    [ $left != 0 ] || { kill -$SIGNAL $PPID; [ $SIGNAL != KILL ] || exit; }
}
case "$*" in *LoadState*tulle.service | daemon-reload | disable* | reset-failed*) step ;; esac
/usr/bin/systemctl "$@"
status=$?
case $1 in disable | restart) step ;; esac
exit $status
"""
"""The steps: after the password, the settings, `enable` and the start; before and after `disable`."""
NOT_SET_UP = """tulle init --unauthenticated; systemctl stop tulle; echo >/etc/default/tulle
/usr/lib/tulle/bin/python3 -I -c "from tulle.host.state.store import Store
from tulle.features.membership.setup import NOT_SET_UP
Store('/var/lib/tulle/tulle.db').commit([NOT_SET_UP])"
"""
"""Gives a host the state that it has after `systemctl enable --now tulle` with 0.15."""
SIGNALS = pytest.mark.parametrize("signal", ["HUP", "KILL"])


@pytest.fixture
def machine(lab: Lab, debian_packages: tuple[Path, Path]) -> Debian:
    machine = Debian(lab, "trixie", files={"/opt/steps/systemctl": SYSTEMCTL, "/opt/password": PASSWORD})
    machine.sh(f"chmod +x /opt/steps/systemctl; dpkg --install {machine.put(debian_packages[0])}")
    return machine


def report(machine: Debian) -> Any:
    return json.loads(machine.sh("tulle report").stdout)


def succeeds(machine: Debian, command: str) -> bool:
    return machine.sh(command, check=False).returncode == 0


def interrupted(machine: Debian, command: str, signal: str) -> Iterator[int]:
    """Interrupts the command at each of its steps in turn. It then runs once more, to its end."""
    for step in count(1):
        machine.sh(f"echo {step} >/run/steps; SIGNAL={signal} PATH=/opt/steps:$PATH {command}", check=False)
        if int(machine.sh("cat /run/steps").stdout) > 0:
            assert step > 2
            return
        yield step


def runs_after_boot(machine: Debian) -> bool:
    """Asserts that a daemon that starts at boot is encrypted."""
    machine.sh("systemctl stop tulle; if systemctl is-enabled tulle; then systemctl start tulle; fi")
    runs = succeeds(machine, "systemctl is-active tulle")
    assert not runs or report(machine)["Router"]["Encryption"]
    return runs


def test_init_works_after_a_refused_start_by_systemctl(machine: Debian) -> None:
    assert not succeeds(machine, "systemctl enable --now tulle")
    assert machine.sh("ss -Htln sport = 6783").stdout == ""
    assert "`tulle init`" in machine.sh("tulle status", check=False).stderr
    machine.sh("tulle init")
    assert runs_after_boot(machine)


def test_the_choice_of_an_unauthenticated_cluster_ends_with_that_cluster(machine: Debian) -> None:
    machine.sh("tulle init --unauthenticated; systemctl restart tulle; tulle cluster leave")
    assert not succeeds(machine, "systemctl is-enabled tulle")
    for command in ("systemctl start tulle", "tulle up"):
        assert not succeeds(machine, command)


def test_the_remedies_work_on_a_host_that_is_not_set_up(machine: Debian) -> None:
    machine.sh(NOT_SET_UP)
    assert not succeeds(machine, "systemctl start tulle")
    assert "`tulle set --unauthenticated` and `tulle up`" in machine.sh("tulle logs").stdout
    machine.sh("tulle set --unauthenticated && tulle up && tulle cluster encrypt --yes")
    assert report(machine)["Router"]["Encryption"]

    machine.sh(f"tulle cluster leave --force; echo >/etc/default/tulle; {NOT_SET_UP}")
    machine.sh("tulle cluster leave --force && tulle init")
    assert report(machine)["Router"]["Encryption"]


@pytest.mark.parametrize("by_api", [False, True])
def test_the_peers_of_a_cluster_that_was_left_start_no_daemon(
    lab: Lab, machine: Debian, by_api: bool
) -> None:
    machine.sh(lab.cluster(1)[0].tulle("host", "invite"))
    request = "from tulle.api.client import Client; Client('/run/tulle/tulle.sock').post('reset', wait=True)"
    machine.sh(f'/usr/lib/tulle/bin/python3 -I -c "{request}"' if by_api else "tulle cluster leave")
    wait_until(lambda: not succeeds(machine, "systemctl is-active tulle"), 60, "the daemon exits")
    assert not succeeds(machine, "systemctl start tulle")
    assert machine.sh("ss -Htln sport = 6783").stdout == ""


def test_a_full_disk_uses_up_no_join_token(lab: Lab, machine: Debian) -> None:
    join = lab.cluster(1)[0].tulle("host", "invite")
    machine.sh("mkdir /var/lib/tulle; mount -t tmpfs -o size=128k full /var/lib/tulle")
    assert "nothing was changed, because the disk is full" in machine.sh(join, check=False).stderr
    machine.sh(f"mount -o remount,size=8m /var/lib/tulle; {join}")
    assert runs_after_boot(machine)


def test_status_notes_the_change_of_a_killed_set(machine: Debian) -> None:
    machine.sh("tulle init; tulle set --port 6783")
    assert not machine.sh("tulle status").stderr
    next(interrupted(machine, "tulle set --mtu 1300", "KILL"))
    assert "--mtu is not in effect" in machine.sh("tulle status").stderr
    assert not machine.sh("systemctl restart tulle; tulle status").stderr


def test_set_ends_the_trusted_subnets_of_cluster_encrypt(machine: Debian) -> None:
    machine.sh("tulle init --unauthenticated; tulle cluster encrypt --yes --trusted-subnets 10.99.0.0/16")
    machine.sh("tulle set --unset trusted-subnets")
    assert not report(machine)["Router"]["TrustedSubnets"]


@pytest.mark.gate
def test_commands_use_the_paths_and_the_bridge_of_the_service(machine: Debian) -> None:
    machine.sh(
        "echo 'TULLE_OPTIONS=--bridge tl0 --socket /run/tulle/other.sock' >/etc/default/tulle;"
        "cd /etc/systemd/system; mkdir tulle.service.d;"
        "printf '[Service]\\nEnvironment=TULLE_STATE_DIR=/srv/tulle' >tulle.service.d/state.conf;"
        "systemctl daemon-reload; tulle init; test -e /srv/tulle/password; tulle backup /mnt/copy; tulle down"
    )
    assert not succeeds(machine, "ip link show tl0")
    machine.sh("tulle cluster leave")
    assert not {"password", "host-key", "tulle.db"} & {*machine.sh("ls /srv/tulle").stdout.split()}


@SIGNALS
@pytest.mark.parametrize("command", ["init", "join"])
def test_an_interrupted_first_start_is_undone_or_encrypted(
    lab: Lab, machine: Debian, command: str, signal: str
) -> None:
    if command == "join":
        command = f"join --password-file /opt/password {lab.cluster(1)[0].address}"
    for step in interrupted(machine, f"tulle {command}", signal):
        if runs_after_boot(machine):
            assert (signal, report(machine)["ContainerIPv6"]) == ("KILL", "on-request"), step
        if signal == "KILL":
            machine.sh("tulle cluster leave --force; echo >/etc/default/tulle")
        assert not succeeds(machine, "test -e /var/lib/tulle/password || ip link show tulle"), step
    assert runs_after_boot(machine)


@pytest.mark.gate
@SIGNALS
def test_an_interrupted_leave_boots_no_unauthenticated_daemon(machine: Debian, signal: str) -> None:
    machine.sh("tulle set --nickname 'compass 1'; tulle init")  # "pass 1" is no password
    for _ in interrupted(machine, "tulle cluster leave", signal):
        runs_after_boot(machine)
        machine.sh("tulle up" if signal == "KILL" else "tulle init")
    assert not runs_after_boot(machine)

    # The last step: the command has listed the containers, and waits for the daemon to exit.
    machine.sh("tulle init; ip netns add web; tulle container attach netns:web; mkfifo /run/said")
    machine.sh(f"tulle cluster leave 2>/run/said & {{ read line; kill -{signal} $!; cat; }} </run/said")
    wait_until(lambda: not succeeds(machine, "systemctl is-active tulle"), 60, "the daemon exits")
    assert not runs_after_boot(machine)


def test_an_interrupted_set_is_undone_or_can_be_repeated(machine: Debian) -> None:
    machine.sh("tulle init")
    for _ in interrupted(machine, "tulle set --metrics-addr 192.0.2.9:6782", "HUP"):
        assert "metrics" not in machine.sh("systemctl is-active tulle; tulle set").stdout
    for _ in interrupted(machine, "tulle set --mtu 1300", "KILL"):
        machine.sh("tulle set --mtu 1300")
        assert report(machine)["MTU"] == 1300
        machine.sh("tulle set --unset mtu")


@SIGNALS
@pytest.mark.parametrize("step", [": stopping", "is in the cluster of"], ids=["departure", "arrival"])
def test_an_interrupted_move_ends_in_the_other_cluster(
    lab: Lab, machine: Debian, signal: str, step: str
) -> None:
    (other,) = lab.cluster(1)
    machine.sh("echo TULLE_PASSWORD=former >/etc/default/tulle; tulle up")
    machine.sh(
        f"{other.tulle('host', 'invite')} &"
        f"until journalctl -u tulle | grep -q '{step}'; do sleep 0.1; done;"
        f"kill -{signal} $! || true; wait"
    )
    wait_until(lambda: succeeds(machine, "tulle logs | grep 'is in the cluster of'"), 90, "the move ends")
    assert runs_after_boot(machine)
    wait_until(lambda: len(report(machine)["Router"]["Peers"]) == 2, 90, "it connects again")
