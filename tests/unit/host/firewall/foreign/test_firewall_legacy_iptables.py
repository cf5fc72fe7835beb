"""Where tulle's rules go in a table that legacy iptables lists."""

import fcntl
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from tulle.host.firewall.foreign import chain_policy, docker_user, legacy_iptables
from tulle.host.firewall.foreign.accepted_traffic import AcceptedTraffic
from tulle.host.firewall.foreign.chain_policy import ChainPlan
from tulle.host.firewall.foreign.iptables_syntax import format_rule

PLAIN = AcceptedTraffic("tulle")
DOCKER = "-P FORWARD DROP\n-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n"
WITHIN = '-A FORWARD -i tulle -o tulle -m comment --comment "tulle: within tulle" -j ACCEPT\n'
BAN = "-s 192.0.2.1/32 -j DROP"


def plans(listed: str, accepted: AcceptedTraffic | None = PLAIN) -> list[ChainPlan]:
    return chain_policy.plans(legacy_iptables.parse("ip", "filter", listed), accepted)


@pytest.mark.parametrize(
    ("base", "chains"),
    [
        ("INPUT DROP", f"{BAN}, *"),
        ("INPUT DROP", f"{BAN}, *, -j LOG"),
        ("INPUT DROP", "*, -j RETURN"),
        ("INPUT DROP", f"-g NET; NET: {BAN}, *"),
        ("INPUT DROP", f"*, -i eth1 -j DROP, {BAN}, *"),
        ("INPUT DROP", "-p icmp -j DROP, -m state --state INVALID -j DROP, *"),
        ("INPUT DROP", "-j ufw-user-input, *; ufw-user-input: -i eth0 -j DROP"),
        ("INPUT DROP", "-j TRUST, *; TRUST: -s 192.0.2.1/32 -j RETURN, -j DROP"),
        ("INPUT ACCEPT", "-p icmp -j ACCEPT, *, -j REJECT --reject-with icmp-host-prohibited"),
        ("INPUT ACCEPT", '*, -m comment --comment "all others" -j DROP'),
        ("INPUT ACCEPT", "*, -m conntrack --ctstate NEW -j DROP"),
        ("INPUT ACCEPT", "*, -p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN -j DROP"),
        ("INPUT ACCEPT", "*, ! -i lo -p udp -j DROP"),
        ("INPUT ACCEPT", "-s 192.0.2.1/32 -j END, *, -j END; END: -m limit --limit 3/sec -j LOG, -j DROP"),
        ("INPUT ACCEPT", "-s 192.0.2.1/32 -j END, *, -j END; END: -p udp --dport 137 -j DROP, -j REJECT"),
        ("INPUT ACCEPT", f"-i lo -j ACCEPT, -i eth0 -g NET; NET: {BAN}, *, -j REJECT"),
        ("INPUT ACCEPT", "-j ACCEPT, -j DROP"),
        ("INPUT ACCEPT", f"-j BANNED; BANNED: {BAN}, -j RETURN"),
        ("INPUT ACCEPT", "-p tcp -m tcp --dport 25 -j REJECT"),
        ("INPUT ACCEPT", "-j LOG; UNUSED: -j DROP"),
        ("OUTPUT DROP", "*, ! -o lo -j END, *; END: -j REJECT"),
        ("OUTPUT ACCEPT", "! -o tun0 -j REJECT"),
        ("OUTPUT DROP", "! -o tun0 -j REJECT, -p udp -j DROP, *"),
        ("OUTPUT ACCEPT", "*, -p tcp -j REJECT, *, -j REJECT"),
    ],
)
def test_other_hosts_are_accepted_just_before_each_default_deny(base: str, chains: str) -> None:
    """Each * is a rule of tulle."""
    parts = (part.split(": ") for part in f"{base.split()[0]}: {chains}".split("; "))
    expected = {name: rules.split(", ") for name, rules in parts}
    lines = [f"-A {name} {rule}" for name, rules in expected.items() for rule in rules if rule != "*"]
    actual = {name: [rule for rule in rules if rule != "*"] for name, rules in expected.items()}
    for plan in plans("\n".join([f"-P {base}", *lines])):
        actual[plan.chain] = [
            rule.handle or "*" for rule in plan.rules if rule.handle or "let" in rule.comment
        ]
    assert actual == expected


def test_a_chain_that_accepts_needs_no_rules() -> None:
    accepting = DOCKER.replace("DROP", "ACCEPT")
    assert plans(accepting) == []
    (plan,) = plans(accepting + WITHIN)
    assert not any(rule.is_ours for rule in plan.rules)


@pytest.mark.parametrize(
    "listed", [DOCKER + WITHIN * 2, WITHIN + DOCKER, DOCKER + WITHIN.replace("-i tulle -o tulle ", "")]
)
def test_duplicate_misplaced_and_changed_rules_are_replaced(listed: str) -> None:
    (plan,), (correct,) = plans(listed), plans(DOCKER + WITHIN)
    assert plan.differs
    assert not correct.differs
    assert plan.rules == correct.rules


@pytest.mark.parametrize("has_pods", [False, True])
def test_added_rules_need_no_repair(has_pods: bool) -> None:
    accepted = AcceptedTraffic("tulle", (IPv4Network("10.32.0.0/12"),), True, has_pods)
    (plan,) = plans(DOCKER, accepted)
    added = "".join(f"-A FORWARD {format_rule(rule)}\n" for rule in plan.rules if rule.is_ours)
    assert [plan.differs for plan in plans(DOCKER + added, accepted)] == [False]


@pytest.mark.parametrize(
    ("rules", "shows_own", "is_reported"),
    [
        ("-d 10.32.0.1/32 -j DROP", True, False),
        ("-d 10.0.0.0/8 -j DROP, -d 172.16.0.0/12 -j DROP", False, False),
        ("-d 10.32.0.1/32 -j RETURN, -d 10.0.0.0/8 -j DROP, -d 172.16.0.0/12 -j DROP", True, False),
        ("-d 10.32.0.1/32 -p tcp --dport 80 -j RETURN, -d 172.16.0.0/12 -j DROP", False, True),
    ],
)
def test_no_rule_in_docker_user_loses_its_effect(rules: str, shows_own: bool, is_reported: bool) -> None:
    listed = "\n".join(f"-A DOCKER-USER {rule}" for rule in rules.split(", "))
    container = docker_user.PortAddresses("te1", IPv4Address("10.32.0.1"), IPv4Address("172.18.0.2"))
    choice = docker_user.choose(
        docker_user.address_rules([legacy_iptables.parse("ip", "filter", listed)]), container
    )
    assert (choice.shows_own, bool(choice.ignored_rule)) == (shows_own, is_reported)


def test_nothing_waits_while_another_process_holds_the_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program, lock = tmp_path / "iptables-legacy", tmp_path / "lock"
    program.write_text("#!/bin/sh\n[ $2 = 1 ] && exit 4\nsleep 10\n")
    program.chmod(0o755)
    monkeypatch.setattr(legacy_iptables, "SYSTEM_PATH", str(tmp_path))
    monkeypatch.setattr(legacy_iptables, "_existing", lambda _: {"filter"})
    monkeypatch.setattr(legacy_iptables, "_LOCK_FILE", lock)
    assert legacy_iptables.read_unless_locked() is None
    program.unlink()
    with lock.open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert legacy_iptables.read_unless_locked() is None


@pytest.mark.parametrize(
    ("appended", "comes_first"),
    [
        ("-i docker_gwbridge -o docker_gwbridge -j DROP", False),
        ("-i wg0 -j ACCEPT", False),
        ("-j VPN\n-A VPN -o wg0 -j ACCEPT", False),
        (BAN, True),
        (f"-j BANS\n-A BANS {BAN}", True),
    ],
)
def test_accepted_clients_do_not_reach_the_logging_of_ufw(appended: str, comes_first: bool) -> None:
    chains = "ufw-before-forward", "ufw-after-logging-forward", "ufw-track-forward"
    ufw = "".join(f"-N {chain}\n-A FORWARD -j {chain}\n" for chain in chains)
    accepted = AcceptedTraffic("tulle", routed=True)
    (plan,) = plans(f"-P FORWARD DROP\n{ufw}-A FORWARD {appended}", accepted)
    later = [rule.target for rule in plan.rules[plan.rules.index(accepted.published) + 1 :]]
    assert later[:1] == ([] if comes_first else ["ufw-after-logging-forward"])
