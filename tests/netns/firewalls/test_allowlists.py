"""An administrator's allowlists for the mesh port and egress hold, and ``status`` prints what they lack."""

from collections.abc import Callable
from ipaddress import IPv4Interface

import pytest

from lab.namespace import Namespace
from lab.reach import ANSWERED, Echo, attempt, is_allowed
from netns.gateway_lab import CONFIG, OUTSIDE, ROUTED, Boxes, boxes
from netns.hardening_lab import BANNED, HERE, iptables, nftables, publish, servers
from netns.support import Run
from testlib.problem_codes import provoked_alone
from tulle.config.options import parse_options
from tulle.core.kernel_plan import kernel_plan
from tulle.host.firewall.ruleset import Exposed
from tulle.host.firewall.table import Firewall
from tulle.host.reconcile.reconciler import Reconciler
from tulle.mesh.peername import PeerName
from tulle.problems import Code, Problem

__all__ = ["boxes", "servers"]
pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("servers")]

Problems = Callable[..., list[Problem]]
PORT_LISTS = {
    "iptables": iptables(f"-A INPUT -s {BANNED} -p tcp --dport 6783 -j ACCEPT", "-A INPUT -j REJECT"),
    "legacy": iptables(
        "-P INPUT DROP", "-A INPUT -i eth1 -p tcp --dport 6783 -j ACCEPT", program="iptables-legacy"
    ),
    "nft": nftables("input priority 0", f"ip saddr {BANNED} tcp dport {{ 22, 6783 }} accept; drop"),
    "called_chain": iptables(
        "-P INPUT DROP", "-N c", "-A INPUT -p tcp --dport 6783 -j c", f"-A c -s {BANNED} -j ACCEPT"
    ),
}
EGRESS_LISTS = {
    "nft": nftables("forward priority 0", f"policy drop; ip daddr {OUTSIDE} tcp dport 80 accept"),
    "iptables": iptables(f"-A FORWARD -d {OUTSIDE} -j ACCEPT"),
    "legacy": iptables("-P FORWARD DROP", f"-A FORWARD -d {OUTSIDE} -j ACCEPT", program="iptables-legacy"),
}


@pytest.fixture
def problems(host: Namespace, run: Run, boxes: Boxes) -> Problems:
    """Changes the firewall beside a running daemon, and returns that daemon's problems."""

    async def scenario(script: str, hosts: list[str], is_exposed: bool) -> list[Problem]:
        firewall = Firewall(CONFIG)
        firewall.diagnosis.follow_needed_hosts(lambda: hosts)
        await firewall.start([Exposed(IPv4Interface("10.32.0.9/16"))] if is_exposed else [])
        await firewall.set_routed(ROUTED)
        await publish(firewall)
        host.run("sh", "-ec", script)
        reconciler = Reconciler([firewall])
        await reconciler.check()
        remaining = await firewall.differences(complete=True)
        await firewall.stop()
        assert remaining == []
        return [*reconciler.problems(), *firewall.diagnosis.problems()]

    def after(script: str, *hosts: str, is_exposed: bool = False) -> list[Problem]:
        return run(scenario(script, list(hosts), is_exposed))

    return after


def remedy(line: str) -> str:
    return line.split("`")[1]


@pytest.mark.gate
@pytest.mark.parametrize("tool", PORT_LISTS)
def test_a_list_for_the_mesh_port_holds(host: Namespace, boxes: Boxes, problems: Problems, tool: str) -> None:
    with Echo(host, 6783):
        assert problems(PORT_LISTS[tool]) == []
        for udp in (False, True):
            assert attempt(boxes["outside"], HERE, 6783, udp=udp) != ANSWERED
        line = provoked_alone(Code.HOST_NOT_ALLOWED, problems("", OUTSIDE))
        assert problems(remedy(line), OUTSIDE) == []
        for udp in (False, True):
            assert is_allowed(boxes["outside"], HERE, 6783, udp=udp)


@pytest.mark.gate
@pytest.mark.parametrize("is_exposed", [False, True], ids=["", "exposed"])
@pytest.mark.parametrize("tool", EGRESS_LISTS)
def test_a_list_for_egress_holds(boxes: Boxes, problems: Problems, tool: str, is_exposed: bool) -> None:
    assert problems(EGRESS_LISTS[tool], is_exposed=is_exposed) == []
    assert is_allowed(boxes["back"], OUTSIDE, 80), "also through Docker's default deny, and for the replies"
    assert is_allowed(boxes["outside"], HERE, 8080), "published ports stay open"
    assert attempt(boxes["back"], BANNED, 80) != ANSWERED


def test_a_list_for_other_containers_allows_no_egress(boxes: Boxes, problems: Problems) -> None:
    script = nftables("forward priority 0", f"policy drop; iifname docker0 ip daddr {BANNED} accept")
    line = provoked_alone(Code.EGRESS_NOT_ALLOWED, problems(script))
    assert attempt(boxes["front"], OUTSIDE, 80) != ANSWERED
    assert problems(remedy(line).replace("DESTINATION", OUTSIDE)) == []
    assert is_allowed(boxes["front"], OUTSIDE, 80)


@pytest.mark.gate
@pytest.mark.parametrize("rule", ["oifname wire tcp dport 443 accept", "tcp dport 443 accept"])
def test_a_list_of_ports_holds_if_it_is_outbound_or_restricts_docker(
    host: Namespace, boxes: Boxes, problems: Problems, rule: str
) -> None:
    if "oifname" not in rule:
        host.ip("link add docker0 up type bridge")
    assert problems(nftables("forward priority 0", f"policy drop; {rule}")) == []
    assert attempt(boxes["front"], OUTSIDE, 80) != ANSWERED


@pytest.mark.gate
@pytest.mark.parametrize("family", ["ip6", "inet"])
def test_a_list_only_for_ipv6_holds(host: Namespace, boxes: Boxes, problems: Problems, family: str) -> None:
    chain = "type filter hook forward priority 0; policy drop;"
    script = f"nft 'table {family} own {{ chain forward {{ {chain} }}; }}'"
    assert problems(script) == []
    assert "routed from" in host.run("nft", "list", "table", family, "own").stdout
    found = problems(f"nft add rule {family} own forward ip6 daddr 2001:db8::5 accept")
    if family == "inet":  # the chain has no rule for IPv4
        line = provoked_alone(Code.EGRESS_NOT_ALLOWED, found)
        found = problems(remedy(line).replace("DESTINATION", OUTSIDE))
        assert attempt(boxes["front"], BANNED, 80) != ANSWERED
    assert found == []
    assert is_allowed(boxes["front"], OUTSIDE, 80)
    # A listed chain gets no rule that accepts the mark of egress, and the other chains do.
    assert "egress from" not in host.run("nft", "list", "table", family, "own").stdout
    assert "egress from" in host.run("nft", "list", "ruleset").stdout


def test_an_inbound_rule_is_no_list_for_ipv6(host: Namespace, problems: Problems) -> None:
    """Docker accepts the egress of its bridge only over IPv4."""
    host.ip("link add docker0 up type bridge")
    as_ufw = "-P FORWARD DROP", "-A FORWARD -p tcp --dport 80 -j ACCEPT"
    script = iptables(*as_ufw, "-A FORWARD -i docker0 -j ACCEPT"), iptables(*as_ufw, program="ip6tables-nft")
    assert problems("; ".join(script)) == []
    rules = host.run("ip6tables-nft", "-S", "FORWARD").stdout
    assert "routed from" in rules
    assert "egress from" not in host.run("nft", "list table ip filter").stdout, "the mark of listed egress"


@pytest.mark.parametrize(
    ("hook", "rules"),
    [
        ("input", "tcp dport 22 accept"),
        ("input", "iifname wire tcp dport 6783 limit rate 10/second accept"),
        ("forward", "ct state established accept"),
        ("forward", "iifname wire tcp dport 443 accept"),
        ("forward", "oifname virbr0 tcp dport 22 accept"),
        ("forward", "ip daddr 192.168.122.5 tcp dport 22 accept"),
        ("forward", "ip daddr 10.40.1.1 tcp dport 80 accept"),
        ("forward", "tcp dport 443 accept"),
        ("forward", "ip saddr 198.51.100.7 tcp dport 443 accept"),
        ("forward", "ip daddr 192.168.9.5 tcp dport 22 accept"),
        ("forward", "iifname wg0 ip daddr 192.168.7.0/24 accept"),
        ("forward", "iifname wire ip6 daddr 2001:db8::5 tcp dport 22 accept"),
        ("forward", "iifname virbr0 accept; tcp dport 443 accept"),
        ("forward", f"iifname docker0 accept; ip daddr {OUTSIDE} accept"),
    ],
)
def test_other_rules_are_no_list(
    host: Namespace, boxes: Boxes, problems: Problems, hook: str, rules: str
) -> None:
    host.ip("link add virbr0 up type bridge", "address add 192.168.122.1/24 dev virbr0")
    host.ip("link add lan up type veth", "address add 192.168.9.1/24 dev lan")
    assert problems(nftables(f"{hook} priority 0", f"policy drop; {rules}"), OUTSIDE) == []
    with Echo(host, 6783):
        assert is_allowed(boxes["outside"], HERE, 6783, udp=True)
    assert is_allowed(boxes["front"], BANNED, 80)


@pytest.mark.parametrize("flag", ["http_addr", "metrics_addr"])
def test_a_listener_on_the_port_of_the_tunnel_stays_closed(
    host: Namespace, run: Run, boxes: Boxes, flag: str
) -> None:
    async def start() -> None:
        firewall = Firewall(
            kernel_plan(
                parse_options({flag: "0.0.0.0:6784", "insecure_listeners": True}), PeerName(1)
            ).firewall
        )
        await firewall.start()
        await firewall.stop()

    host.run("sh", "-ec", iptables("-P INPUT DROP"))
    run(start())
    with Echo(host, 6784):
        assert attempt(boxes["outside"], HERE, 6784) != ANSWERED
