"""Hosts of the previous release have each case of the changelog's table that needs no engine. They are
checked and upgraded as it says, one by one and under traffic, and then go back.

``tests/systems/compose/test_upgraded_projects.py`` has the other cases.
"""

import json
import re
import socket
from pathlib import Path

import pytest

from e2e.port_clients import CLIENT, outside_client
from e2e.releases import released_host, unpack_release
from lab import Host, Lab, Mode, wait_until
from lab.namespace import Namespace
from lab.reach import ANSWERED, Echo, attempt
from testlib.upgrade_table import (
    ALLOWLISTS,
    CREDENTIALS,
    IPV6,
    LISTENERS,
    ROWS,
    SKIPPED_RELEASE,
    SPELLINGS,
    TESTED,
    losing_no_ping,
    roll,
    table,
    wait_for_kernel_paths,
)

pytestmark = [pytest.mark.wireguard, pytest.mark.mode(Mode.KERNEL_PATH), pytest.mark.timeout(1800)]

ROOT = Path(__file__).parents[3]
VERSION_0_14 = "08eeefd6"
API_PORT, VXLAN_PORT = 7003, 6784
OFFICE = "198.51.100.0/24"
FIREWALL = """table inet filter {{
    chain input {{
        type filter hook input priority 0; policy drop
        iif lo accept; ct state established accept; tcp dport {api_port} accept
        ip saddr {{ {peers} }} meta l4proto {{ tcp, udp }} th dport 6783 accept
    }}
    chain forward {{
        type filter hook forward priority 0; policy drop
        ct state established accept; ip daddr 192.0.2.80 accept
    }}
}}"""


def test_each_row_has_a_test() -> None:
    assert {*ROWS} == {*TESTED}


def test_the_successors_of_removed_spellings_work_in_the_previous_release() -> None:
    assert "successors work in 0.15" in SPELLINGS.step
    released = json.loads((ROOT / "tests/data/released/interfaces.json").read_text())["commands"]
    cells = [successors for removed, successors in table("Removed spellings") if "`weave`" not in removed]
    for successor in re.findall(r"`(.+?)`", " ".join(cells)):
        command, _, flag = successor.partition(" --")
        assert not flag or f"--{flag}" in released[command]
        assert command in released


def accepts(client: Namespace, host: Host, port: int) -> bool:
    with client.socket(kind=socket.SOCK_STREAM) as connection:
        connection.settimeout(2)
        return not connection.connect_ex((str(host.address), port))


def has_ipv6(host: Host, name: str) -> bool:
    box = host.container(name)
    host.attach(box)
    return "fd74:" in box.run("ip", "-6", "address").stdout


def test_an_old_host_an_open_listener_and_allowlists(lab: Lab) -> None:
    hosts = guarded, old = released_host(lab), released_host(lab, VERSION_0_14)
    client = outside_client(lab)
    guarded.nft(FIREWALL.format(peers=old.address, api_port=API_PORT))
    guarded.launch("--http-addr", f"0.0.0.0:{API_PORT}")
    old.launch(guarded)
    web, db = guarded.container("web"), old.container("db")
    guarded.attach(web)
    address = old.attach(db).ip
    web.ip(f"route add default via {guarded.tulle('daemon', 'expose').split()[0].partition('/')[0]}")
    # 0.15 looks for an egress allowlist only if the host routes a network, as with an engine or a gateway.
    guarded.ip(f"route add {OFFICE} via {CLIENT}")
    guarded.tulle("gateway", "add", OFFICE, guarded.short)
    wait_for_kernel_paths(hosts)

    def open_paths() -> set[str]:
        paths = {
            "API": accepts(client, guarded, API_PORT),
            "mesh": accepts(client, guarded, 6783),
            "egress": attempt(web, CLIENT, 80, wait=2) == ANSWERED,
        }
        return {name for name, is_open in paths.items() if is_open}

    with Echo(client, 80), losing_no_ping(web, address, lab):
        wait_until(lambda: "0.14" in SKIPPED_RELEASE.checked(guarded), what="the old version is listed")
        old.stop()
        (old.directory / "src").unlink()
        unpack_release(old)
        old.relaunch()
        wait_for_kernel_paths(hosts)
        wait_until(lambda: SKIPPED_RELEASE.checked(guarded).count(" 0.15.") == 2, what="both run 0.15")
        LISTENERS.wait_applies(guarded)
        ALLOWLISTS.wait_applies(guarded)
        wait_until(lambda: open_paths() == {"API", "mesh", "egress"})

        roll(hosts, upgraded=True)
        wait_until(lambda: open_paths() == {"mesh", "egress"})
        LISTENERS.follow(guarded)
        wait_for_kernel_paths(hosts)
        wait_until(lambda: open_paths() == {"API", "mesh", "egress"})
        ALLOWLISTS.wait_applies(guarded)
        assert guarded.refuses("status", "--check").returncode == 1
        if guarded.report()["Router"]["TrustedSubnets"]:
            assert f"UDP port {VXLAN_PORT}" in ALLOWLISTS.step
            guarded.nft(f"insert rule inet filter input ip saddr {old.address} udp dport {VXLAN_PORT} accept")
        ALLOWLISTS.follow(guarded)
        wait_for_kernel_paths(hosts)
        wait_until(lambda: open_paths() == {"API"})
        ALLOWLISTS.wait_ended(guarded)

        roll(hosts, upgraded=False)
        wait_until(lambda: open_paths() == {"API", "mesh", "egress"})


def test_an_unauthenticated_cluster_with_ipv6_and_the_scripts_that_made_it(lab: Lab) -> None:
    """Its hosts get no option from the lab."""
    hosts = first, second = released_host(lab), released_host(lab)
    commands = {
        first: ("daemon", "run", "--nickname", first.short),
        second: ("daemon", "run", "--nickname", second.short, first.address),
    }
    for host in hosts:
        host.tulle(*commands[host])
    web = first.container("web")
    first.attach(web)
    address = second.attach(second.container("db")).ip
    wait_for_kernel_paths(hosts)

    def restart_all(upgraded: bool) -> None:
        for host in hosts:
            host.tulle("daemon", "stop")
            host.upgraded = upgraded
            host.tulle(*commands[host])
            wait_for_kernel_paths(hosts)
            assert has_ipv6(host, f"new-{upgraded}")

    with losing_no_ping(web, address, lab):
        restart_all(upgraded=True)
        added, flag = lab.host(), CREDENTIALS.words("--")
        assert flag in added.refuses("daemon", "run", first.address).stderr
        added.tulle("daemon", "run", flag, first.address)
        assert has_ipv6(added, "new")
        restart_all(upgraded=False)

    for flags in ((), IPV6.words("--").split()):
        host = lab.host()
        host.tulle(*IPV6.words("tulle ").split()[1:], *flags)
        assert has_ipv6(host, "new") == bool(flags)
