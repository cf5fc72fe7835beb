"""The documented steps to upgrade from the previous release, and to return to it, as written."""

from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from systems.install.two_hosts import PING, Pings, can_log_in, connect_containers
from systems.release.build import NATIVE, VERSIONS, documented_steps, released_package
from systems.release.machines import INIT, OTHER_HOST, fresh_machine, running_version

pytestmark = pytest.mark.timeout(3600)

KERNEL_STATE = """
nft list tables; ip -brief link | cut -d ' ' -f 1
for family in -4 -6; do ip $family rule; ip $family route show table all; done"""
CNI_RUNTIME = "mkdir -p /etc/cni/net.d /usr/lib/cni; touch /usr/lib/cni/bridge"
SOURCE_ROUTING = "ip rule add from {} table 100; ip route add 10.99.0.0/16 dev eth0 table 100"


def follow(heading: str, machine: Debian, other: Debian) -> None:
    """Run the shell block of a section, in the directory that has the packages."""
    block = documented_steps(heading)
    commands = block.replace(OTHER_HOST, other.address).replace("_amd64.deb", f"_{NATIVE}.deb")
    machine.sh(f"cd /mnt\n{commands}", timeout=900)


def check_cluster(version: str, one: Debian, two: Debian) -> None:
    for machine in (one, two):
        assert running_version(machine) == version
        healthy = "tulle status --check && tulle status | grep '^2 hosts connected'"
        wait_until(lambda: machine.sh(healthy), 60, "both hosts are connected")  # noqa: B023
    wait_until(lambda: two.sh(f"{PING} -c 1 -W 1 web"), 60, "a ping by name")
    assert "8080" in two.sh("tulle port ls").stdout


def test_upgrade_and_downgrade(lab: Lab, release: Path, tmp_path: Path) -> None:
    new, old = VERSIONS[:2]
    old_package, new_package = released_package(old), release / f"tulle_{new}_{NATIVE}.deb"
    machines = one, two = fresh_machine(lab), fresh_machine(lab)
    can_log_in(one, two)
    one.sh(SOURCE_ROUTING.format(one.address))
    # An address gets its local route only after duplicate address detection.
    link_local = "ip -6 address show dev eth0 scope link -tentative"
    wait_until(lambda: all(machine.sh(link_local).stdout for machine in machines), 30, "IPv6 is ready")
    before = [machine.sh(KERNEL_STATE).stdout for machine in machines]
    two.put(old_package)
    one.put(new_package)
    one.sh(f"apt install {one.put(old_package)}; {INIT}; tulle host add root@{two.address}", timeout=900)
    connect_containers(one, two)
    one.sh("tulle port add 8080 web")

    pings = Pings(two, tmp_path / "upgrade")
    follow(f"Upgrade from {old}", one, two)
    check_cluster(new, one, two)
    lost = {"upgrade": pings.lost()}
    wait_until(lambda: one.sh("nft list table inet tulle-uplinks"), 60, "the rules for source routing")

    one.sh(f"{CNI_RUNTIME}; systemctl restart tulle")
    wait_until(lambda: one.sh("test -L /opt/cni/bin/bridge"), 60, "the new version has linked the plugin")
    check_cluster(new, one, two)
    pings = Pings(two, tmp_path / "downgrade")
    follow(f"Downgrade to {old}", one, two)
    follow(f"Downgrade to {old}", two, one)
    check_cluster(old, one, two)
    lost["downgrade"] = pings.lost()
    for machine in machines:
        machine.sh("tulle down && tulle up")
    check_cluster(old, one, two)

    # The old version can remove all that the steps have left of the new version.
    for machine, state in zip(machines, before, strict=True):
        machine.sh("tulle cluster leave --force; apt purge tulle")
        assert machine.sh(KERNEL_STATE).stdout == state
        assert machine.sh("find / -xdev -iname '*tulle*' ! -path '/mnt/*'").stdout == ""

    assert lost == {"upgrade": 0, "downgrade": 0}  # last, so that a lost ping hides no broken step
