"""The rules for docker_gwbridge, without Docker. They differ between kernels with and without ``ibrname``.

Debian's kernels have it, so this also runs in a guest of scripts/test-kernels.
"""

import asyncio
from ipaddress import IPv4Network
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest

from lab import Container, Lab, machine
from tulle.host.firewall import gwbridge_isolation
from tulle.host.firewall.boot_rules import BootRules
from tulle.host.firewall.gwbridge_isolation import GwbridgeIsolation, removal_warning


@pytest.mark.parametrize("br_netfilter", ["0", "1"])
@pytest.mark.parametrize("loaded_from", ["saved-ruleset", "systemd-unit"])
def test_only_dnat_connects_its_containers(lab: Lab, br_netfilter: str, loaded_from: str) -> None:
    # No fixtures, because scripts/test-kernels runs a test without pytest.
    with (
        TemporaryDirectory() as root,
        patch.object(gwbridge_isolation, "BOOT_RULES", BootRules("rules.service", "the bridge", Path(root))),
    ):
        check_isolation(lab, br_netfilter, loaded_from, Path(root))


def check_isolation(lab: Lab, br_netfilter: str, loaded_from: str, root: Path) -> None:
    def plug(bridge: str, prefix: str) -> Container:
        host.ip(f"link add {bridge} up type bridge", f"address add {prefix}.1/24 dev {bridge}")
        for number in (3, 2):
            box = host.container(f"{bridge}-{number}")
            host.ip(f"link add up master {bridge} type veth peer name eth0 netns {box.name}")
            box.ip("link set eth0 up", f"address add {prefix}.{number}/24 dev eth0")
            box.ip(f"route add default via {prefix}.1")
        return box

    def pings(client: Container, address: str, seconds: int = 20) -> bool:
        return not client.run("ping", "-c1", f"-w{seconds}", address, check=False).returncode

    units = root / "etc/systemd/system"
    for directory in (units, root / "run/systemd/system"):
        directory.mkdir(parents=True)
    host = lab.host()
    if machine.is_guest():
        host.run("modprobe", "br_netfilter", check=False)  # it may be built in, or missing
    host.run("sysctl", "-qew", "net.ipv4.ip_forward=1", f"net.bridge.bridge-nf-call-iptables={br_netfilter}")
    host.nft("""table ip engine { chain pre { type nat hook prerouting priority -100;
        ip daddr 192.0.2.1 dnat to 172.16.212.3; }; }""")
    task, guest = plug("docker_gwbridge", "172.16.212"), plug("br0", "192.168.1")
    assert pings(task, "172.16.212.3")
    isolation = GwbridgeIsolation()
    host.inside(lambda: asyncio.run(isolation.set(IPv4Network("172.16.212.0/24"))))
    assert not host.inside(removal_warning)
    if loaded_from == "saved-ruleset":
        host.nft("flush ruleset\n" + host.run("nft", "list", "ruleset").stdout)
        assert not host.inside(lambda: asyncio.run(isolation.differences(complete=True)))
    else:  # a boot without tulle
        host.nft("delete table ip tulle-gwbridge; delete table bridge tulle-gwbridge")
        assert pings(task, "172.16.212.3")
        lines = (units / "multi-user.target.wants/rules.service").read_text().splitlines()
        unit = dict(line.split("=", 1) for line in lines if "=" in line)
        assert not {"%", "\\"} & set(unit["StandardInputText"]), "systemd would replace these"
        (root / "input").write_text(unit["StandardInputText"])  # systemd passes a file, not a pipe
        host.run("sh", "-c", f"{unit['ExecStart']} <{root}/input")

    assert not pings(task, "172.16.212.3", 1)
    assert pings(task, "192.0.2.1")
    assert pings(guest, "192.168.1.3")
    task.ip("route add 172.16.212.3 via 172.16.212.1")
    assert not pings(task, "172.16.212.3", 1)

    host.inside(lambda: asyncio.run(isolation.set(None)))
    assert not list(units.rglob("*.service"))
