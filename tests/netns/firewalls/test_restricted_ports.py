"""Input rules that name a published port apply to it. Default denies, bans and rate limits do not."""

from collections.abc import Callable, Sequence

import pytest

from lab.namespace import Namespace
from lab.reach import ANSWERED, attempt, is_allowed
from netns.gateway_lab import CONFIG, OUTSIDE, ROUTED, Boxes, boxes
from netns.hardening_lab import BACKEND, BANNED, HERE, iptables, nftables, servers
from netns.support import Run
from tulle.host.firewall.foreign.port_rules import Restriction
from tulle.host.firewall.published_ports import PublishedPortsTable
from tulle.host.firewall.table import Firewall
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend

__all__ = ["boxes", "servers"]
pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("servers")]

Publish = Callable[[str], Sequence[Restriction]]
OFFICE, PORT = BANNED, "-A INPUT -p tcp --dport 8080"
PORTS = {Port("tcp", number): frozenset({Backend(BACKEND, 80)}) for number in (8080, 8081)}
SET = f"nft 'table inet admin {{ set office {{ type ipv4_addr; elements = {{ {OFFICE} }}; }}; }}'; "
PAIRS = (
    "nft 'table inet admin { set pairs { type ipv4_addr . inet_service; flags interval;"
    f" elements = {{ {OFFICE} . 8080 }}; }}; }}'; "
)


def nft(rules: str) -> str:
    return nftables("input priority 0", rules)


def both(name: str, *rules: str) -> dict[str, str]:
    return {name: iptables(*rules), f"{name}_legacy": iptables(*rules, program="iptables-legacy")}


CLOSED = {
    **both("drop", f"{PORT} -j DROP"),
    "range": nft("tcp dport 8000-8080 reject"),
    "called_chain": iptables("-N no", "-A no -j REJECT", f"{PORT} -j no"),
    "interface": nft('iifname "wi*" tcp dport 8080 drop'),
    "address": nft(f"ip daddr {HERE} tcp dport 8080 drop"),
    "set_of_addresses": SET + nft("ip daddr != @office tcp dport 8080 drop"),
    **both("either_port", "-A INPUT -p tcp -m multiport --ports 22,8080 -j DROP"),
    "concatenation": nft("meta l4proto . th dport { tcp . 8080, udp . 8081 } drop"),
    "after_update": SET + nft("meta l4proto tcp update @office { ip saddr } tcp dport { 443, 8080 } drop"),
    "concatenated_map": nft("iifname . tcp dport vmap { wire . 8080 : drop, wire . 8081 : accept }"),
    "list_of_interfaces": nft("policy drop; iifname tailscale0 tcp dport 8080 accept"),
    "list_for_ipv6": nft("policy drop; ip6 saddr 2001:db8::/32 tcp dport 8080 accept"),
}
LISTS = {
    **both("policy", "-P INPUT DROP", f"{PORT} -s {OFFICE} -j ACCEPT"),
    "trusted_source": nft(f"ip saddr {OFFICE} accept; tcp dport 8080 drop"),
    "negated": nft(f"ip saddr != {{ {OFFICE}, 198.51.100.0/24 }} tcp dport 8080 drop"),
    "pairs": nft(f"policy drop; ip saddr . tcp dport {{ {OFFICE} . 8080, {OUTSIDE} . 22 }} accept"),
    "pairs_of_ranges": nft(
        f"policy drop; ip saddr . tcp dport {{ {OFFICE}-192.168.7.9 . 8000-8080 }} accept"
    ),
    "returning_chain": iptables("-N f", f"-A f -s {OFFICE} -j RETURN", "-A f -j DROP", f"{PORT} -j f"),
    "exception": nft(
        f"ip saddr {OUTSIDE} tcp dport 8080 drop; ip saddr 192.168.7.0/24 tcp dport 8080 accept; reject"
    ),
}
OPEN = {
    "default_deny": nft("policy drop; tcp dport 22 accept; tcp dport 1024-65535 drop"),
    "allowed": nft(f"policy drop; ip saddr {OFFICE} tcp dport 8080 accept; tcp dport 8080 accept"),
    "list_without_deny": nft(f"ip saddr {OFFICE} tcp dport 8080 accept"),
    "other_protocol": nft("udp dport 8080 drop"),
    "other_interface": nft("iifname eth7 tcp dport 8080 drop"),
    "other_address": nft("ip daddr 198.51.100.1 tcp dport 8080 drop"),
    "ban": nft(f"policy drop; ip saddr {OFFICE} tcp dport 8080 drop"),
    "banned_set": SET + nft("tcp dport 8080 ip saddr @office reject"),
    "banned_pairs": PAIRS + nft("ip saddr . tcp dport @pairs drop"),
    "no_banned_pairs": PAIRS.replace(f"elements = {{ {OFFICE} . 8080 }};", "")
    + nft("tcp dport 8080 ip saddr . tcp dport @pairs drop"),
    "pair_for_everybody": PAIRS.replace(OFFICE, "0.0.0.0/0")
    + nft("policy drop; ip saddr . tcp dport @pairs accept"),
    "pair_with_wildcard": nft('policy drop; iifname . tcp dport { "wi*" . 8080 } accept'),
    "banned_subnets": SET + nft("tcp dport 8080 ip saddr & 255.255.255.0 @office drop"),
    "named_limit": "nft 'table inet admin { limit flood { rate over 10/second; }; }'; "
    + nft("tcp dport 8080 limit name flood drop"),
    **both("recent_ban", f"{PORT} -m recent --name bad --rcheck --seconds 600 -j DROP"),
    "allowed_services": nft("policy drop; meta l4proto . th dport { tcp . 8080, udp . 53 } accept"),
    "unknown_without_port": nft("meta mark 7 drop; fib daddr type broadcast drop"),
    "fail2ban": iptables("-N f2b", f"-A f2b -s {OFFICE} -j REJECT", "-A f2b -j RETURN", f"{PORT} -j f2b"),
    **both("limit", f"{PORT} -m limit --limit 25/minute --limit-burst 100 -j ACCEPT", f"{PORT} -j DROP"),
    **both("banned_range", f"{PORT} -m iprange --src-range 198.51.100.1-198.51.100.9 -j DROP"),
    "excess": nft("policy drop; tcp dport 8080 limit rate over 10/second drop"),
    "ufw_noise": iptables(
        "-N ufw-skip-to-policy-input",
        "-A ufw-skip-to-policy-input -j DROP",
        f"{PORT} -j ufw-skip-to-policy-input",
    ),
}


@pytest.fixture
def publish(host: Namespace, run: Run, boxes: Boxes) -> Publish:
    """Changes the firewall, and lets a new daemon publish the ports."""

    async def scenario(script: str) -> Sequence[Restriction]:
        host.run("sh", "-ec", script)
        firewall = Firewall(CONFIG)
        await firewall.start()
        await firewall.set_routed(ROUTED)
        table = PublishedPortsTable(firewall, "tulle")
        await table.start()
        await table.publish(PORTS, {}, restricted=await table.find_restrictions(PORTS))
        assert await table.differences(complete=True) == []
        await firewall.stop()
        return table.restrictions

    return lambda script: run(scenario(script))


def served(boxes: Boxes, port: int = 8080) -> list[str]:
    """Which of the two external clients get a response."""

    def is_served(source: str) -> bool:
        boxes["outside"].ip(f"route replace {HERE} dev wire src {source}")
        return attempt(boxes["outside"], HERE, port) == ANSWERED

    return list(filter(is_served, (OUTSIDE, OFFICE)))


@pytest.mark.parametrize("name", [pytest.param("drop", marks=pytest.mark.gate), *list(CLOSED)[1:]])
def test_a_rule_closes_its_port(boxes: Boxes, publish: Publish, name: str) -> None:
    assert not any(restriction.is_incomplete for restriction in publish(CLOSED[name]))
    assert served(boxes, 8081) == [OUTSIDE, OFFICE]
    assert served(boxes) == []


@pytest.mark.parametrize("name", LISTS)
def test_a_list_admits_only_its_sources(boxes: Boxes, publish: Publish, name: str) -> None:
    assert not any(restriction.is_incomplete for restriction in publish(LISTS[name]))
    assert served(boxes) == [OFFICE]


@pytest.mark.parametrize("name", OPEN)
def test_other_rules_leave_it_open(boxes: Boxes, publish: Publish, name: str) -> None:
    publish(OPEN[name])
    assert served(boxes) == [OUTSIDE, OFFICE]


@pytest.mark.parametrize(
    "rules",
    [
        "policy drop; ip saddr @office tcp dport 8080 accept",
        "ip saddr != @office tcp dport 8080 drop",
        "policy drop; ip saddr . tcp dport @pairs accept",
        "policy drop; meta mark 7 tcp dport 8080 accept",
        "ip daddr @office tcp dport 8080 accept; tcp dport 8080 drop",
        "ip daddr @office accept; tcp dport 8080 drop",
    ],
)
def test_a_list_that_cannot_be_copied_fails_closed(boxes: Boxes, publish: Publish, rules: str) -> None:
    assert publish(SET + PAIRS + nft(rules))[0].is_incomplete
    assert served(boxes) == []


UNKNOWN_DENIES = {
    "fib": nft("fib daddr type local tcp dport 8080 drop"),
    "ether_type": nft("meta protocol ip tcp dport 8080 reject"),
    "jump": nft("meta mark != 7 jump { tcp dport 8080 drop; }"),
    "negated_pairs": PAIRS + nft("tcp dport 8080 ip saddr . tcp dport != @pairs drop"),
    **both("address_type", f"{PORT} -m addrtype --dst-type LOCAL -j DROP"),
    **both("port_knocking", f"{PORT} -m recent --name knocked ! --rcheck -j DROP"),
    **both("source_port", f"{PORT} --sport 1024:65535 -j DROP"),
}


@pytest.mark.parametrize("name", UNKNOWN_DENIES)
def test_a_deny_that_cannot_be_evaluated_fails_closed(boxes: Boxes, publish: Publish, name: str) -> None:
    assert publish(UNKNOWN_DENIES[name])[0].is_incomplete
    assert served(boxes, 8081) == [OUTSIDE, OFFICE]
    assert served(boxes) == []


def test_an_unknown_exception_does_not_hide_a_deny(boxes: Boxes, publish: Publish) -> None:
    publish(nft("jump { meta mark 7 return; tcp dport 8080 drop; }"))
    assert served(boxes) == []


@pytest.mark.parametrize("program", ["iptables", "iptables-legacy"])
def test_a_negated_range_of_sources_fails_closed(boxes: Boxes, publish: Publish, program: str) -> None:
    rule = f"{PORT} -m iprange ! --src-range {OFFICE}-{OFFICE} -j DROP"
    assert publish(iptables(rule, program=program))[0].is_incomplete
    assert served(boxes) == []


def test_the_next_daemon_follows_a_change(boxes: Boxes, publish: Publish) -> None:
    assert str(publish(LISTS["policy"])[0]) == f"ip filter INPUT admits only {OFFICE}"
    assert served(boxes) == [OFFICE]
    assert not publish(iptables("-F INPUT"))
    assert is_allowed(boxes["outside"], HERE, 8080)
