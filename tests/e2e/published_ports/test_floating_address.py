"""The floating address of docs/published-ports.md, with real keepalived."""

import re
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from e2e.port_clients import backend, outside_client, publish
from lab import Host, Lab, Mode, wait_until
from lab.echo import serve
from testlib.health import assert_healthy

pytestmark = pytest.mark.wireguard

DOCS = Path(__file__).parents[3] / "docs"
FLOATING = {socket.AF_INET: "10.99.0.60", socket.AF_INET6: "fd99::60"}
PATIENCE = 60
COUNT_TULLE_PACKETS = """
table bridge floating {
    counter misdirected {}
    chain tulle { th dport 6783-6784 counter name misdirected; th sport 6783-6784 counter name misdirected; }
    chain watch {
        type filter hook prerouting priority -300
        ip saddr 10.99.0.60 jump tulle; ip6 saddr fd99::60 jump tulle
        ip daddr 10.99.0.60 jump tulle; ip6 daddr fd99::60 jump tulle
    }
}
"""


def start_keepalived(host: Host) -> subprocess.Popen[str]:
    """With the guide's file and sysctl."""
    (sysctl,) = re.findall(r"net\.netfilter\.\w+=1", (DOCS / "published-ports.md").read_text())
    host.run("sysctl", "-qw", sysctl)
    text = (DOCS / "examples" / "keepalived.conf").read_text()
    text = text.replace("192.0.2.50", FLOATING[socket.AF_INET])
    text = text.replace("2001:db8::50", FLOATING[socket.AF_INET6])
    settings = host.directory / "keepalived.conf"
    settings.write_text(text.replace("priority 200", f"priority {250 - 50 * host.number}"))
    files = "-f", settings, "-p", host.directory / "main.pid", "-r", host.directory / "vrrp.pid"
    with host.log.open("a") as log:
        return host.start(
            "keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp", *files, output=log
        )


def stop(keepalived: subprocess.Popen[str]) -> None:
    keepalived.terminate()
    keepalived.wait(PATIENCE)


def holds(host: Host) -> bool:
    listed = host.run("ip", "address", "show", "dev", "eth0").stdout
    return all(f" {address}/" in listed for address in FLOATING.values())


@pytest.mark.mode(Mode.ALWAYS_IPV6)
def test_connections_continue_wherever_the_address_moves(lab: Lab) -> None:
    one, two, three = hosts = [lab.host(families="46") for _ in range(3)]
    for host in hosts:
        host.begin_launch(*([one] if host is not one else []))
    for host in hosts:
        host.wait_ready()
    lab.wait_connected(hosts)
    web, client = backend(three, "web"), outside_client(lab)
    web.ip("route replace default via fd74:756c:6c65::53 dev tulle0 onlink")
    publish(hosts, "80", "web")
    lab.switch.nft(COUNT_TULLE_PACKETS)
    connections = [client.socket(family, socket.SOCK_STREAM) for family in FLOATING]

    def enters_at(host: Host) -> bool:
        mac = re.findall(r"link/ether (\S+)", host.run("ip", "link", "show", "eth0").stdout)[0]
        return all(mac in client.run("ip", "neighbour", "show", ip).stdout for ip in FLOATING.values())

    def requests_continue_through(host: Host) -> None:
        wait_until(lambda: holds(host) and enters_at(host), PATIENCE, f"{host.short} serves the client")
        for connection in connections:
            for _ in range(100):  # more than conntrack tolerates to have missed
                connection.sendall(bytes(1000))
                received = 0
                while received < 1000:
                    reply = connection.recv(1000)
                    assert reply, "the backend has closed the connection"
                    received += len(reply)

    with ExitStack() as cleanup:
        serve(cleanup, web, 80)
        first = start_keepalived(one)
        wait_until(lambda: holds(one), PATIENCE, "the first host takes the address")
        second = start_keepalived(two)
        for connection in connections:
            cleanup.enter_context(connection)
            connection.settimeout(PATIENCE)
            connection.connect((FLOATING[connection.family], 80))
            assert connection.recv(1000)  # the greeting
        requests_continue_through(one)

        stop(first)  # as for maintenance
        requests_continue_through(two)
        start_keepalived(one)
        stop(second)
        requests_continue_through(one)

        start_keepalived(two)
        lab.switch.rules("ip protocol vrrp drop")
        requests_continue_through(two)
        assert holds(one), "the brain is split"
        lab.switch.rules()
        wait_until(lambda: not holds(two), PATIENCE, "one holder remains")
        requests_continue_through(one)
        assert_healthy(*hosts)

        lab.switch.unplug(one.switch_port)
        one.kill()
        requests_continue_through(two)

        # The third host searches for the first at all addresses that it knows, and its IPv6 address is one.
        three.ip("neighbour flush dev eth0")
        wait_until(lambda: "fd99::1 " in three.run("ip", "neighbour").stdout, PATIENCE, "the search")
        counter = lab.switch.run("nft", "list", "counter", "bridge", "floating", "misdirected").stdout
        assert "packets 0 " in counter
