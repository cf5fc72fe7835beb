"""``status`` reports the traffic that no longer passes the host."""

import math
import re
from collections.abc import Callable

import pytest

from lab.container import PATIENCE
from lab.namespace import Namespace
from lab.reach import Echo, attempt, is_allowed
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
from testlib.problem_codes import provoked, provoked_alone
from tulle.host.firewall import lost_marks
from tulle.host.firewall.foreign import outcome, reverse_path
from tulle.host.firewall.foreign.checkpoints import EGRESS_ARRIVES, STACK_PATHS, Traffic
from tulle.host.firewall.foreign.outcome import MIN_LOST, losses_between
from tulle.host.firewall.table import Firewall
from tulle.problems import Code, Problem

__all__ = ["boxes", "servers"]
pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("servers")]

Problems = Callable[..., list[Problem]]
EGRESS, CLIENT = ("front", OUTSIDE, 80), ("outside", HERE, 8080)


@pytest.fixture
def problems(host: Namespace, run: Run, boxes: Boxes) -> Problems:
    def after(script: str, *connections: tuple[str, object, int]) -> list[Problem]:
        async def connect(firewall: Firewall) -> None:
            await publish(firewall)
            for client, address, port in connections:
                for _ in range(MIN_LOST):
                    attempt(boxes[client], address, port, wait=0.05)
                await firewall.diagnosis.count()
            found.extend([*firewall.diagnosis.losses(*Traffic), *firewall.diagnosis.problems()])

        found: list[Problem] = []
        host.run("sh", "-ec", script)
        serve(run, during=connect)
        return found

    return after


def test_an_unknown_reverse_path_rule(problems: Problems, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reverse_path, "checks", lambda *_: [])
    found = problems(iptables(RPFILTER), EGRESS, CLIENT)
    assert re.search("replies.*prerouting.*accept them in ip raw PRE", provoked(Code.PACKETS_LOST, found))
    assert "to external networks" in provoked(Code.PACKETS_FILTERED, found)


def test_a_reverse_path_rule_without_an_exemption(problems: Problems) -> None:
    found = problems(iptables(RPFILTER, "-t raw -A PREROUTING -p tcp --dport 25 -j DROP"), EGRESS)
    assert "exempt the interface tulle" in provoked_alone(Code.PACKETS_LOST, found)


def test_marks_that_are_not_restored(problems: Problems, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lost_marks, "rules", lambda _: [])
    found = problems(iptables(SHOREWALL), EGRESS, CLIENT)
    assert re.search("changes their mark.*ip mangle FORWARD", provoked(Code.PACKETS_LOST, found))
    assert "published ports" in provoked(Code.PACKETS_FILTERED, found)


@pytest.mark.parametrize("hook", ["prerouting", "forward", "postrouting"])
def test_a_block_that_may_be_intended_is_a_note(problems: Problems, hook: str) -> None:
    found = problems(nftables(f"{hook} priority 0", "tcp dport 80 drop"), EGRESS, CLIENT)
    assert [(each.code, hook in each.facts) for each in found] == [(Code.PACKETS_FILTERED, True)] * 2
    assert "inet admin c" in provoked(Code.PACKETS_FILTERED, found)


def test_no_false_alarms(problems: Problems) -> None:
    assert problems(":", ("outside", HERE, 23), ("front", HERE, 23)) == [], "scans"
    by_tulle = ("inner", OUTSIDE, 80), ("inner", HERE, 8080), ("front", BACKEND, 80), ("front", OUTSIDE, 6783)
    assert problems(":", *by_tulle, ("front", "10.47.0.1", 80)) == []
    assert problems("ip route del default", ("front", "192.0.2.1", 80)) == []
    assert problems(iptables(f"-A DOCKER-USER -d {BANNED} -j DROP"), EGRESS, ("front", BANNED, 80)) == []


@pytest.mark.parametrize(
    ("rule", "client", "server"),
    [
        pytest.param("", "front", (OUTSIDE, 80), id="egress"),
        pytest.param("", "outside", (HERE, 8080), id="published port"),
        pytest.param("", "outside", (HERE, 8081), id="port mapping"),
        pytest.param("", "front", (HERE, 8080), id="own host's published port"),
        pytest.param("", "front", (HERE, 8081), id="own host's port mapping"),
        pytest.param("", "host", (HERE, 8080), id="local process"),
        pytest.param("POSTROUTING -o tulle -j SNAT --to {here}", "outside", (HERE, 8080), id="masqueraded"),
        pytest.param("PREROUTING -i tulle -j DNAT --to {outside}", "front", ("192.0.2.9", 80), id="DNAT"),
        pytest.param("PREROUTING -i tulle -j DNAT --to {here}", "front", (OUTSIDE, 80), id="proxy"),
        pytest.param("POSTROUTING -o wire -j SNAT --to {here}", "front", (OUTSIDE, 80), id="foreign SNAT"),
    ],
)
def test_successful_traffic_is_never_a_loss(
    host: Namespace, run: Run, boxes: Boxes, rule: str, client: str, server: tuple[str, int]
) -> None:
    """Each kind alone, because one packet of another kind could balance its counters."""

    async def connect(firewall: Firewall) -> None:
        await publish(firewall)
        for _ in range(MIN_LOST):
            assert is_allowed({**boxes, "host": host}[client], *server)
        counts = await firewall.diagnosis.count()
        assert any(counts[path.left] for path in STACK_PATHS)
        assert losses_between({}, counts) == []

    if rule:
        host.run("sh", "-ec", iptables(f"-t nat -A {rule.format(here=HERE, outside=OUTSIDE)}"))
    with Echo(host, 80):
        serve(run, during=connect)


@pytest.mark.parametrize(
    "redirect", ["", f"-t nat -A PREROUTING -p udp --dport 53 -j DNAT --to {OUTSIDE}:80"]
)
def test_a_dns_socket_that_is_older_than_the_counters_is_no_loss(
    host: Namespace, run: Run, boxes: Boxes, redirect: str
) -> None:
    async def query(firewall: Firewall) -> None:
        with boxes["front"].socket() as client:
            client.settimeout(PATIENCE)
            for _ in range(10):
                before = await firewall.diagnosis.count()
                client.sendto(b"?", (OUTSIDE, 53))
                client.recv(1)
                counts = await firewall.diagnosis.count()
                assert counts[EGRESS_ARRIVES.entered] > before[EGRESS_ARRIVES.entered]
                assert losses_between(before, counts) == []

    if redirect:
        host.run("sh", "-ec", iptables(redirect))
    with Echo(boxes["outside"], 53):
        serve(run, during=query)


def test_a_busy_host_has_no_counters_until_a_user_asks_or_the_rules_change(
    host: Namespace, run: Run, boxes: Boxes, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def has_counters(firewall: Firewall) -> bool:
        await firewall.differences(complete=True)
        return (
            "counter" in host.run("nft", "list", "ruleset", "ip").stdout.partition("table ip tulle-check")[2]
        )

    async def pause(firewall: Firewall) -> None:
        monkeypatch.setattr(outcome, "BUSY_RATE", 1)
        for _ in range(100):
            assert is_allowed(boxes["front"], OUTSIDE, 80)
            if not await has_counters(firewall):
                monkeypatch.setattr(outcome, "BUSY_RATE", math.inf)
                assert not await has_counters(firewall)
                return
        pytest.fail("the counters stay")

    async def scenario(firewall: Firewall) -> None:
        assert await has_counters(firewall)
        await pause(firewall)
        firewall.diagnosis.check.resume()
        assert await has_counters(firewall)
        await pause(firewall)
        host.run("sh", "-ec", iptables("-t mangle -A FORWARD -j DROP"))
        for _ in range(MIN_LOST):
            assert await has_counters(firewall)
            attempt(boxes["front"], OUTSIDE, 80, wait=0.05)
        monkeypatch.setattr(outcome, "BUSY_RATE", 0)
        assert await has_counters(firewall), "however busy the host is"
        assert "ip mangle FORWARD" in provoked(Code.PACKETS_FILTERED, firewall.diagnosis.losses(*Traffic))

    monkeypatch.setattr(outcome, "MIN_COUNTING", 0)
    serve(run, during=scenario)
    assert "tulle-check" not in host.run("nft", "list", "tables").stdout, "nobody would read them"
