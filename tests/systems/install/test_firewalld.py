"""Debian 13's firewalld, which protects its nftables table, as installed and as administrators change it."""

import json
import re
import socket
from pathlib import Path
from typing import Any

import pytest

from e2e.port_clients import backend, outside_client
from lab import Lab, Mode, wait_until
from lab.debian import Debian
from lab.reach import ANSWERED, Echo, attempt
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.mode(Mode.BARE)  # as the host with the package

BOX = """
ip netns add box
tulle container attach netns:/run/netns/box --hostname box
"""
STRICT = """
sed -i 's/^StrictForwardPorts=.*/StrictForwardPorts={}/' /etc/firewalld/firewalld.conf
firewall-cmd --reload
"""
ZONE_OF_OPENSUSE = '<zone target="ACCEPT"><interface name="docker0"/></zone>'
"""Its firewalld has this zone even without Docker."""
RESTRICTED = 'rule family="ipv4" source address="{}" port port="6783-6784" protocol="{}" accept'


@pytest.mark.timeout(1800)
def test_it_works_as_installed_and_respects_restrictions(
    lab: Lab, debian_packages: tuple[Path, Path]
) -> None:
    machine, other = Debian(lab, "trixie", packages=["firewalld", "dbus"]), lab.host()
    client = outside_client(lab)
    wait_until(lambda: machine.sh("firewall-cmd --state", check=False).returncode == 0, 120, "firewalld runs")
    machine.sh(f"echo '{ZONE_OF_OPENSUSE}' >/usr/lib/firewalld/zones/docker.xml; firewall-cmd --reload")
    before = machine.sh("firewall-cmd --list-all-zones").stdout
    machine.sh("rm /usr/bin/busctl")  # the image has none
    machine.sh(f"dpkg --install {machine.put(debian_packages[0])}")
    machine.sh("tulle init --unauthenticated --container-ipv6 always")
    other.launch(machine.address)
    web = backend(other, "web")
    machine.sh(BOX)

    def succeeds(command: str) -> None:
        wait_until(lambda: machine.sh(command, check=False).returncode == 0, 120, command)

    def is_open(port: int) -> bool:
        with client.socket(kind=socket.SOCK_STREAM) as probe:
            probe.settimeout(5)
            return probe.connect_ex((machine.address, port)) == 0

    def report() -> Any:
        return json.loads(machine.sh("tulle report").stdout)

    def all_works() -> None:
        succeeds("tulle status connections | grep 'established.* fastdp'")
        for family in ("-4", "-6"):
            succeeds(f"ip netns exec box ping {family} -c 1 -W 2 web.tulle.internal")
        wait_until(
            lambda: attempt(client, machine.address, 443, wait=2) == ANSWERED, 120, "the published port"
        )
        succeeds("tulle status --check")

    with Echo(web, 443):
        other.tulle("port", "add", "443", "web")
        all_works()
        machine.sh("firewall-cmd --reload")
        wait_until(lambda: is_open(6783), 120, "the port is open again")
        all_works()

        machine.sh("firewall-cmd --add-port=5000-7000/udp")
        succeeds("! firewall-cmd --list-rich-rules | grep udp")
        assert is_open(6783)

        machine.sh(STRICT.format("yes"))
        assert "StrictForwardPorts" in wait_until(lambda: provoked(Code.PORT_UNAVAILABLE, report()))
        assert "StrictForwardPorts" in machine.sh("tulle port ls").stdout
        assert attempt(client, machine.address, 443, wait=2) != ANSWERED
        machine.sh("firewall-cmd --add-forward-port=port=443:proto=tcp:toaddr=10.32.0.1")
        all_works()
        machine.sh(STRICT.format("no"))

        machine.sh("tulle daemon expose --forward")
        box = machine.sh("tulle dns lookup box").stdout.split()[0]
        client.ip(f"route add {box} via {machine.address}")
        remedy = re.findall("`(.+?)`", wait_until(lambda: provoked(Code.FORWARDING_BLOCKED, report())))
        assert not client.pings(box)
        machine.sh("; ".join(remedy))
        wait_until(lambda: client.pings(box), 60, "the exposed host forwards from its LAN")
        all_works()

        for protocol in ("tcp", "udp"):
            machine.sh(f"firewall-cmd --add-rich-rule '{RESTRICTED.format(other.address, protocol)}'")
        wait_until(lambda: not is_open(6783), 120, "only the other host may connect")
        all_works()

    machine.sh("firewall-cmd --reload")
    wait_until(lambda: is_open(6783), 120, "the port is open again")
    machine.sh("tulle cluster leave --force")
    assert machine.sh("firewall-cmd --list-all-zones").stdout == before
