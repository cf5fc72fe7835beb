"""The first two commands give a cluster that nobody else can join or read; a join token admits a host.

The same machines then run ``join``, ``set``, ``down``, ``logs`` and ``up`` under a real systemd.
"""

import json
import shlex
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from lab.wiretap import Wiretap
from systems.install.two_hosts import SSH, can_log_in, connect_containers

SECRET = b"readable by all!"
ALL_CONNECTED = "tulle status | grep '^4 hosts connected'"


@pytest.mark.timeout(1800)
def test_three_fresh_machines_and_an_unauthenticated_host(
    lab: Lab, debian_packages: tuple[Path, Path]
) -> None:
    one, two, three, stranger = (Debian(lab, "bookworm", packages=SSH) for _ in range(4))
    for machine in (one, stranger):
        machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}")
    can_log_in(one, two, three)
    assert "tulle host add root@HOST" in one.sh("tulle init").stdout
    one.sh(f"tulle host add root@{two.address} root@{three.address}", timeout=900)
    stranger.sh(f"tulle init --unauthenticated; tulle host connect {one.address}")
    refused = "tulle status connections | grep 'the peer uses a password'"
    wait_until(lambda: stranger.sh(refused, check=False).stdout, 60, "the stranger is refused")

    with Wiretap(two.host, "eth0") as wire:
        connect_containers(two, three, transport="sleeve|wireguard")
        three.sh(f"ip netns exec client ping -c 20 -i 0.05 -p {SECRET.hex()} web")
    assert wire.frames
    assert not wire.heard(SECRET)

    line = one.sh("tulle host invite").stdout
    assert shlex.split(line)[:2] == ["tulle", "join"]
    stranger.sh(f"tulle cluster leave; {line}")
    assert "tulle1" not in stranger.sh("cat /etc/default/tulle").stdout
    stranger.sh("systemctl restart tulle")
    wait_until(lambda: stranger.sh(ALL_CONNECTED), 60, "it is in the network")

    stranger.sh("tulle cluster leave")
    assert stranger.sh("systemctl is-enabled tulle", check=False).stdout == "disabled\n"
    assert "is in a cluster already" in one.sh("tulle init", check=False).stderr

    check_join(one, stranger)
    check_set(stranger)
    check_down_and_up(stranger)


def service_state(machine: Debian) -> list[str]:
    return machine.sh("systemctl is-enabled tulle || :; systemctl is-active tulle || :").stdout.split()


def check_join(member: Debian, new: Debian) -> None:
    """A refused ``join`` changes nothing, so the right command works afterwards, once."""
    assert "in no cluster yet" in new.sh("tulle up", check=False).stderr
    assert "tulle set --unset peers" in new.sh("tulle init", check=False).stderr
    new.sh("tulle set --unset peers")
    traces = "cat /etc/default/tulle; find /var/lib/tulle -maxdepth 1 -type f; ip -oneline link | wc -l"
    before = new.sh(traces).stdout
    refused = new.sh(f"echo wrong | tulle join --password-file - --mtu 1300 {member.address}", check=False)
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "another password" in refused.stderr
    assert service_state(new) == ["disabled", "inactive"]
    assert new.sh(traces).stdout == before

    join = member.sh("tulle host invite").stdout
    assert "this host is in the cluster of" in new.sh(join).stdout
    assert service_state(new) == ["enabled", "active"]
    assert "tulle1" not in new.sh("cat /etc/default/tulle").stdout
    assert "nothing to do" in new.sh(join, check=False).stderr


def check_set(machine: Debian) -> None:
    """Options take effect, and one with which the daemon cannot start is taken back."""
    machine.sh("tulle set --nickname renamed --cni; ls /etc/cni/net.d/99-tulle.conflist")
    assert machine.sh("tulle report -f '{{.Router.NickName}}'").stdout.strip() == "renamed"
    refused = machine.sh("tulle set --metrics-addr 0.0.0.0:22", check=False)  # sshd has that port
    assert "the former options were restored" in refused.stderr
    assert service_state(machine) == ["enabled", "active"]
    assert machine.sh("tulle set --no-dns --socket /run/other.sock", check=False).returncode == 1
    options = json.loads(machine.sh("tulle set --no-cni --json").stdout)["options"]
    assert options == {"--nickname": "renamed", "--cni": "0"}
    assert machine.sh("ls /etc/cni/net.d").stdout == ""


def check_down_and_up(machine: Debian) -> None:
    machine.sh("tulle down")
    assert service_state(machine) == ["disabled", "inactive"]
    assert "is ready on port" in machine.sh("tulle logs").stdout
    machine.sh("tulle up")
    assert service_state(machine) == ["enabled", "active"]
    wait_until(lambda: machine.sh(ALL_CONNECTED), 60, "it is in the cluster again")
    assert "already running" in machine.sh("tulle up").stdout
