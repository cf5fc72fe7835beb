"""Reverse-path rules and rules that change marks leave containers connected, as on Docker's bridge."""

import pytest

from lab.container import PATIENCE
from lab.namespace import Namespace
from lab.reach import ANSWERED, attempt, is_allowed
from netns.gateway_lab import OUTSIDE, Boxes, boxes, serve
from netns.hardening_lab import (
    BACKEND,
    BANNED,
    HERE,
    RPFILTER,
    SHOREWALL,
    iptables,
    nftables,
    publish,
    servers,
)
from netns.support import Run
from tulle.host.firewall.published_ports import PublishedPortsTable
from tulle.host.firewall.table import Firewall
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend

__all__ = ["servers"]  # fixtures

__all__ = ["boxes"]
pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize(
    "script",
    [
        iptables(RPFILTER),
        iptables(RPFILTER.replace("raw", "mangle"), program="iptables-legacy"),
        iptables(
            "-N c",
            "-A c -m rpfilter --validmark -j RETURN",
            "-A c -j DROP",
            "-A PREROUTING -j c",
            program="iptables-nft -t raw",
        ),
        nftables("prerouting priority raw", "fib saddr . iif oif missing drop"),
        nftables("prerouting priority mangle + 10", "policy drop; fib saddr . mark . iif oif exists accept"),
        iptables(SHOREWALL),
        iptables("-t mangle -A FORWARD -j MARK --set-mark 2"),
    ],
    ids=["rpfilter", "legacy", "called chain", "fib", "drop policy", "Shorewall", "whole marks"],
)
def test_egress_and_published_ports_work(host: Namespace, run: Run, boxes: Boxes, script: str) -> None:
    host.run("sh", "-ec", script)
    serve(run, during=publish)
    assert is_allowed(boxes["front"], OUTSIDE, 80)
    assert all(
        is_allowed(boxes[client], HERE, port) for client in ("outside", "front") for port in (8080, 8081)
    )
    assert attempt(boxes["inner"], OUTSIDE, 80) != ANSWERED
    assert attempt(boxes["front"], BACKEND, 80) != ANSWERED


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
@pytest.mark.parametrize("match", [f"-d {BANNED} ! -i docker0", f"-m iprange --dst-range {BANNED}-{BANNED}"])
def test_drops_after_a_reverse_path_rule_apply(
    host: Namespace, run: Run, boxes: Boxes, program: str, match: str
) -> None:
    host.run("sh", "-ec", iptables(RPFILTER, f"-t raw -A PREROUTING {match} -j DROP", program=program))
    before = host.run(program, "-t", "raw", "-S").stdout
    serve(run, during=publish)
    host.run(f"{program}-restore", text=host.run(f"{program}-save", "-t", "raw").stdout)
    assert attempt(boxes["front"], BANNED, 80) != ANSWERED
    assert "iprange" in match or is_allowed(boxes["front"], OUTSIDE, 80)
    serve(run, during=Firewall.remove)
    assert host.run(program, "-t", "raw", "-S").stdout == before


@pytest.mark.usefixtures("servers")
def test_a_later_drop_keeps_its_port(host: Namespace, run: Run, boxes: Boxes) -> None:
    """This check finds the route to a container by its mark, so egress needs no exemption."""
    rules = f"fib saddr . mark . iif oif missing drop; ip daddr {OUTSIDE} udp dport 80 drop"
    host.run("sh", "-ec", nftables("prerouting priority filter", rules))
    serve(run)
    assert is_allowed(boxes["front"], OUTSIDE, 80)
    assert attempt(boxes["front"], OUTSIDE, 80, udp=True) != ANSWERED


WG_QUICK = "-t mangle -A PREROUTING -p udp -j CONNMARK --restore-mark"
BY_MARK = "-t mangle -A PREROUTING -m rpfilter --validmark --invert -j DROP"
FIB_BY_MARK = "fib saddr . mark . iif oif missing drop"


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize(
    "script",
    [
        iptables(WG_QUICK, BY_MARK),
        iptables(WG_QUICK, BY_MARK, program="iptables-legacy"),
        f"{iptables(WG_QUICK)}; {nftables('prerouting priority mangle + 10', FIB_BY_MARK)}",
        f"{iptables(WG_QUICK)}; {nftables('prerouting priority 10', FIB_BY_MARK, 'firewalld_like')}",
    ],
    ids=["iptables", "legacy", "NixOS", "firewalld"],
)
def test_a_reverse_path_rule_after_restored_marks(
    host: Namespace, run: Run, boxes: Boxes, script: str
) -> None:
    async def publish_udp(firewall: Firewall) -> None:
        table = PublishedPortsTable(firewall, "tulle")
        await table.publish({Port("udp", 8080): frozenset({Backend(BACKEND, 80)})}, {})
        assert await firewall.differences(complete=True) == []
        program = script.split()[0]
        host.run(f"{program}-restore", "-w", text=host.run(f"{program}-save", "-t", "mangle").stdout)

    host.run("sh", "-ec", script)
    serve(run, during=publish_udp)
    for client, server in (("front", (OUTSIDE, 80)), ("outside", (HERE, 8080))):
        with boxes[client].socket() as end:
            end.settimeout(PATIENCE)
            for _ in range(2):  # the first packet has no mark to restore
                end.sendto(b"?", server)
                assert end.recv(1) == b"?"
