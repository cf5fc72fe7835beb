"""What tulle reports about other firewalls: rules that block it, and its rules that were saved wrongly."""

import subprocess
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from lab.namespace import Namespace
from lab.saved_firewall import assert_loads_at_boot
from netns.support import MAC, Run
from testlib.problem_codes import provoked_alone
from tulle.host.firewall.default_gateway import Gateway
from tulle.host.firewall.foreign import docker_user, saved_rules
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import nft
from tulle.problems import Code, Problem

pytestmark = pytest.mark.gate

GATEWAY = Gateway("tulle", MAC, DEFAULT_RESOLVER, IPv4Network("10.32.0.0/12"))
CONFIG = FirewallConfig("tulle", resolver=DEFAULT_RESOLVER, gateway=GATEWAY)
PEER, PEER_6 = "192.0.2.7", "2001:db8::7"
DAMAGED = """*filter
:INPUT DROP [0:0]
-A INPUT -m comment --comment "tulle: let in for tulle (0x1007)" -j ACCEPT
COMMIT
"""


async def problems() -> list[Problem]:
    firewall = Firewall(CONFIG)
    firewall.diagnosis.follow_needed_hosts(lambda: [PEER, PEER_6])
    await firewall.start()
    differences = await firewall.differences(complete=True)
    await firewall.stop()
    assert differences == [], "its rules read back as they were written"
    return firewall.diagnosis.problems()


def assert_blocked(found: list[Problem], traffic: str) -> None:
    if traffic:
        assert traffic in provoked_alone(Code.FIREWALL_RULE_BLOCKS, found)
    else:
        assert found == []


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
def test_blocking_rules_of_iptables(host: Namespace, run: Run, program: str) -> None:
    start = "-i lo -j ACCEPT; -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
    for rules, traffic in {
        "-p tcp --syn --dport 6783 -j DROP": "6783/tcp from all other hosts",
        "-p udp -m multiport --dports 22,6000:7000 -j REJECT": "6783/udp from all other hosts",
        "-s 192.0.2.0/25 -m state --state NEW -j DROP": PEER,
        "-s 192.0.2.8 -j ACCEPT; -p tcp --dport 6783 -j DROP": PEER,
        f"-s {PEER} -j ACCEPT; -p tcp --dport 6783 -j DROP": "",
        "-p tcp --dport 6783 -m connlimit --connlimit-above 9 -j DROP": "",
        "-d 169.254.0.0/16 -j DROP": "DNS queries",
        "-d 169.254.0.0/16 -j DROP; -i eth+ -p tcp -j REJECT; -j DROP": "",
    }.items():
        lines = "".join(f"-A INPUT {rule}\n" for rule in f"{start}; {rules}".split("; "))
        host.run(f"{program}-restore", text=f"*filter\n{lines}COMMIT\n")
        assert_blocked(run(problems()), traffic)


def test_blocking_rules_of_nftables(host: Namespace, run: Run) -> None:
    host.ip("link add wire type veth", "link set wire up", "address add 192.0.2.2/24 dev wire")
    for rules, traffic in {
        "ip daddr 192.0.2.2 tcp dport 6783 drop": PEER,
        "tcp dport { 22, 6000-7000 } drop": "6783/tcp from all other hosts",
        "udp dport > 1024 reject": "6783/udp from all other hosts",
        "jump { tcp dport 22 accept; drop; }": "6783/tcp from all other hosts",
        "tcp dport vmap { 22 : accept, 23 : drop, * : continue }": "",
        "ip saddr @banned drop": PEER,
        "ip saddr != @banned drop": "",
        "ip6 saddr 2001:db8::/33 drop": PEER_6,
        "ip saddr . tcp dport { 192.0.2.7 . 6783 } drop": PEER,
        "ip saddr . tcp dport { 192.0.2.7 . 22, 192.0.2.9 . 6783 } drop": "",
        'iifname { "eth0", "eth1" } meta l4proto { tcp, udp } reject; iif != lo ip protocol tcp drop': "",
        "iifname vmap { eth0 : drop, eth1 : accept, eth2 : drop }": "",
    }.items():
        host.nft(f"""flush ruleset
            table inet filter {{
                set banned {{ type ipv4_addr; flags interval; elements = {{ 192.0.2.0/24 }}; }}
                chain input {{
                    type filter hook input priority 0; policy drop; iif lo accept
                    ct state vmap {{ established : accept, invalid : drop }}; {rules}
                }}
            }}""")
        assert_blocked(run(problems()), traffic)


def test_rules_that_belong_to_the_drop_policy(host: Namespace, run: Run) -> None:
    for rule, is_default in {
        "pkttype host limit rate 5/second counter reject; counter": True,  # Arch Linux
        "counter name denied drop": True,
        "update @seen { ip saddr } drop": True,
        "fib daddr type local drop": True,
        "iifname vmap { lo : accept, * : drop }": True,
        "limit rate over 5/second drop": False,
        "update @seen { ip saddr limit rate over 5/second } drop": False,
    }.items():
        host.nft(f"""flush ruleset
            table inet filter {{
                counter denied {{ }}
                set seen {{ type ipv4_addr; flags dynamic; }}
                chain input {{ type filter hook input priority 0; policy drop; {rule}; }}
            }}""")
        assert run(problems()) == []
        listed = host.run("nft", "list", "chain", "inet", "filter", "input").stdout
        assert ("let in" in listed.partition("from tulle")[2].splitlines()[1]) == is_default, listed


def test_nft_saves_the_rules_for_iptables_and_docker(host: Namespace, run: Run) -> None:
    host.run("iptables-nft", "-P", "INPUT", "DROP")
    run(problems())
    container = docker_user.PortAddresses("te1", IPv4Address("10.32.0.1"), IPv4Address("172.18.0.2"))
    host.inside(lambda: nft.apply_here(docker_user.commands([container])))
    before = host.run("iptables-nft", "-S").stdout
    host.nft(f"flush ruleset\n{assert_loads_at_boot(host)}")
    assert host.run("iptables-nft", "-S").stdout == before


def test_a_rule_without_its_condition_is_repaired_and_its_file_reported(
    host: Namespace, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(saved_rules, "_ETC", tmp_path)
    host.run("iptables-nft-restore", text=DAMAGED)
    assert "grep" in provoked_alone(Code.SAVED_FIREWALL_OPEN, run(problems()))
    _policy, *rules = host.run("iptables-nft", "-S", "INPUT").stdout.splitlines()
    assert ["--mark 0x1007/0x1017" in rule for rule in rules] == [True, True]

    (file := tmp_path / "iptables/rules.v4").parent.mkdir()
    file.write_text(DAMAGED)
    remedy = provoked_alone(Code.SAVED_FIREWALL_OPEN, run(problems())).split("`")[1]
    subprocess.run(["sh", "-c", remedy], check=True)
    assert run(problems()) == []
    assert ":INPUT DROP" in file.read_text()
