"""What the old iptables is told, from what it lists."""

import fcntl
import shlex
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from tulle.host.firewall import legacy_iptables
from tulle.host.firewall.accepted_traffic import AcceptedTraffic
from tulle.host.firewall.legacy_iptables import accepts, changes

PUBLISHED = (
    "-A FORWARD -o tulle -m mark --mark 0x1014/0x1017 -m comment"
    ' --comment "tulle: published to tulle" -j ACCEPT\n'
)
DROPS = "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n"
WITHIN = '-i tulle -o tulle -m comment --comment "tulle: within tulle" -j ACCEPT'
NETWORK = IPv4Network("10.32.0.0/12")


def test_a_chain_that_accepts_is_left_alone() -> None:
    assert changes("-P FORWARD ACCEPT\n-A FORWARD -j DOCKER-USER\n", accepts(AcceptedTraffic("tulle"))) == []


@pytest.mark.parametrize(
    ("rules", "drops"),
    [
        ("-P INPUT DROP", True),
        ("-A INPUT -p icmp -j ACCEPT\n-A INPUT -j REJECT --reject-with icmp-host-prohibited", True),
        ('-A INPUT -m comment --comment "all others" -j DROP', True),
        (
            "-N LOGDROP\n-A INPUT -j LOGDROP\n-A LOGDROP -m limit --limit 3/sec -j LOG\n-A LOGDROP -j DROP",
            True,
        ),
        ("-N NET\n-A INPUT -i lo -j ACCEPT\n-A INPUT -i eth0 -g NET\n-A NET -p tcp -j REJECT", True),
        ("-A INPUT ! -i lo -p udp -j DROP", True),
        ("-A INPUT -j ACCEPT\n-A INPUT -j DROP", False),
        ("-N BANNED\n-A INPUT -j BANNED\n-A BANNED -s 192.0.2.1/32 -j DROP\n-A BANNED -j RETURN", False),
        ("-A INPUT -p tcp -m tcp --dport 25 -j REJECT", False),
        ("-A INPUT -j LOG", False),
        ("-N OTHER\n-A OTHER -j DROP", False),
    ],
)
def test_a_chain_drops_by_default_in_many_ways(rules: str, drops: bool) -> None:
    wanted = [("-j", "ACCEPT")]
    listed = rules if "-P" in rules else f"-P INPUT ACCEPT\n{rules}"
    assert changes(listed, wanted, "INPUT") == [("-I", "INPUT", "1", "-j", "ACCEPT")] * drops


def test_rules_that_were_loaded_twice_are_there_once() -> None:
    wanted = accepts(AcceptedTraffic("tulle"))
    assert [one[0] for one in changes(DROPS + f"-A FORWARD {WITHIN}\n" * 2, wanted)] == ["-D", "-D", "-I"]
    assert [one[0] for one in changes(DROPS + f"-A FORWARD {WITHIN}\n" * 2, [])] == ["-D", "-D"]


def test_a_chain_that_drops_gets_what_it_lacks_and_loses_what_is_not_wanted_any_more() -> None:
    added = changes(DROPS, accepts(AcceptedTraffic("tulle", (NETWORK,))))
    assert [change[:2] for change in added] == [("-I", "FORWARD")] * 3
    assert ("-d", "10.32.0.0/12", "-o", "tulle") in [change[3:7] for change in added]
    listed = DROPS + f"-A FORWARD {WITHIN}\n"
    assert changes(listed, accepts(AcceptedTraffic("tulle"))) == []
    assert [change[0] for change in changes(listed, [])] == ["-D"]
    others = '-A FORWARD -i tulle -m comment --comment "out of tulle" -j ACCEPT\n'
    assert changes(DROPS + others, []) == []


def test_a_chain_that_drops_no_longer_needs_no_accept() -> None:
    listed = f"-P FORWARD ACCEPT\n-A FORWARD {WITHIN}\n"
    assert [change[0] for change in changes(listed, accepts(AcceptedTraffic("tulle")))] == ["-D"]


def test_our_rules_stand_together_behind_the_first_word_of_others() -> None:
    wanted = accepts(AcceptedTraffic("tulle", routed=True))
    marked = [
        '-i tulle -m mark --mark 0x1005/0x1017 -m comment --comment "tulle: routed from tulle" -j ACCEPT',
        '-o tulle -m mark --mark 0x1005/0x1017 -m comment --comment "tulle: routed to tulle" -j ACCEPT',
    ]
    ours = "".join(f"-A FORWARD {rule}\n" for rule in (WITHIN, *marked))
    assert changes(f"{DROPS}{ours}-A FORWARD -o docker0 -j DOCKER\n{PUBLISHED}", wanted) == []
    moved = changes(f"{ours}{DROPS}-A FORWARD -o docker0 -j DOCKER\n{PUBLISHED}", wanted)
    assert [change[0] for change in moved] == ["-D"] * 3 + ["-I"] * 3
    assert {change[2] for change in moved[3:]} == {"2"}
    assert moved[-1][3:] == wanted[0]


def test_rules_of_an_earlier_version_go_after_the_new_ones_are_there() -> None:
    former = '-i tulle -m mark --mark 0x74756d -m comment --comment "tulle: routed from tulle" -j ACCEPT'
    wanted = accepts(AcceptedTraffic("tulle", routed=True))
    found = changes(f"{DROPS}-A FORWARD {WITHIN}\n-A FORWARD {former}\n{PUBLISHED}", wanted)
    assert [change[0] for change in found] == ["-I", "-I", "-D"]
    assert "0x74756d" in found[-1]


def test_published_ports_come_after_explicit_rules_and_before_the_default_deny() -> None:
    wanted = accepts(AcceptedTraffic("tulle", routed=True))
    first = "".join(f"-A FORWARD {shlex.join(rule)}\n" for rule in wanted[:-1])
    explicit, default = "-A FORWARD -s 192.0.2.7/32 -j DROP\n", "-A FORWARD -j LOG\n-A FORWARD -j REJECT\n"
    assert changes(DROPS + first + explicit + PUBLISHED + default, wanted) == []
    moved = changes(DROPS + first + PUBLISHED + explicit + default, wanted)
    assert moved == [("-D", "FORWARD", *wanted[-1]), ("-I", "FORWARD", "6", *wanted[-1])]


async def test_nothing_waits_while_another_program_holds_the_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program, lock = tmp_path / "iptables-legacy", tmp_path / "lock"
    program.write_text("#!/bin/sh\n[ $2 = 1 ] && exit 4\nsleep 10\n")
    program.chmod(0o755)
    monkeypatch.setattr(legacy_iptables, "_PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setattr(legacy_iptables, "_in_use", lambda *_: True)
    monkeypatch.setattr(legacy_iptables, "_LOCK_FILE", lock)
    assert not await legacy_iptables.differing_chains(AcceptedTraffic("tulle"))
    program.unlink()
    with lock.open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert not await legacy_iptables.differing_chains(AcceptedTraffic("tulle"))
        assert not legacy_iptables.drops_output()


def test_the_rules_for_pods_need_no_repair_once_they_are_added() -> None:
    wanted, lines = accepts(AcceptedTraffic("tulle", has_pods=True)), DROPS.splitlines()
    for _, chain, position, *rule in changes(DROPS, wanted):
        lines.insert(int(position), shlex.join(["-A", chain, *rule]))
    assert changes("\n".join(lines), wanted) == []
