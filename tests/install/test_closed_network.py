"""The first two commands give a network that nobody else can join or read; an invitation lets a host in."""

import shlex
from pathlib import Path

import pytest

from install.two_hosts import SSH, can_log_in, connect_containers
from lab import Lab, wait_until
from lab.debian import Debian
from lab.wiretap import Wiretap

SECRET = b"readable by all!"


@pytest.mark.timeout(1800)
def test_three_fresh_machines_and_a_stranger(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    one, two, three, stranger = (Debian(lab, "bookworm", packages=SSH) for _ in range(4))
    for machine in (one, stranger):
        machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}")
    can_log_in(one, two, three)
    assert "tulle host add root@HOST" in one.sh("tulle init").stdout
    one.sh(f"tulle add root@{two.address} root@{three.address}", timeout=900)
    stranger.sh(f"tulle enable {one.address}")
    refused = "tulle status connections | grep 'the peer uses a password'"
    wait_until(lambda: stranger.sh(refused, check=False).stdout, 60, "the stranger is refused")

    with Wiretap(two.host, "eth0") as wire:
        connect_containers(two, three, transport="sleeve|wireguard")
        three.sh(f"ip netns exec client ping -c 20 -i 0.05 -p {SECRET.hex()} web")
    assert wire.frames
    assert not wire.heard(SECRET)

    line = one.sh("tulle invite").stdout
    assert shlex.split(line)[:2] == ["tulle", "enable"]
    assert "`tulle join --invitation" in stranger.sh(line, check=False).stderr
    stranger.sh(f"tulle reset; {line}")
    assert "tulle1" not in stranger.sh("cat /etc/default/tulle").stdout
    stranger.sh("systemctl restart tulle")
    wait_until(lambda: stranger.sh("tulle status | grep '4 hosts connected'"), 60, "it is in the network")

    stranger.sh("tulle reset")
    assert stranger.sh("systemctl is-enabled tulle", check=False).stdout == "disabled\n"
    assert "is in a cluster already" in one.sh("tulle init", check=False).stderr
