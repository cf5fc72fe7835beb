"""Forward chains of others that drop by default, as a container engine sets them up."""

import asyncio
import shutil
from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

import pytest

from lab import wait_until
from lab.container import Container as Space
from lab.namespace import Namespace
from netns.support import MAC, Run
from tulle.host.containers.bridge import Bridge
from tulle.host.containers.expose import Exposure
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, attach
from tulle.host.firewall.default_gateway import Gateway
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.reconcile.reconciler import Reconciler

pytestmark = pytest.mark.slow

CONFIG = FirewallConfig("tulle", resolver=DEFAULT_RESOLVER)
HERE = IPv4Interface("10.32.0.9/12")
DOCKER_LIKE = """
table ip filter {
    chain FORWARD { type filter hook forward priority filter; policy drop; }
    chain INPUT { type filter hook input priority filter; policy accept; }
}
"""


@pytest.fixture
def pair(run: Run, wiring: VethConfig, make_container: Callable[[], Space]) -> list[Space]:
    """10.32.0.1 and 10.32.0.2 on one bridge."""
    made = [make_container(), make_container()]
    for number, space in enumerate(made, 1):
        target = run(find_container(space.reference))
        run(attach(target, [IPv4Interface(f"10.32.0.{number}/12")], wiring))
    return made


def with_firewall(run: Run, *exposed: IPv4Interface, bridge: Bridge | None = None) -> None:
    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        for address in exposed:
            assert bridge
            await Exposure(bridge, firewall).expose(address)
        await firewall.stop()

    run(scenario())


def forward_chain(host: Namespace) -> str:
    return host.run("nft", "list", "chain", "ip", "filter", "FORWARD").stdout


def test_containers_reach_each_other_where_the_ip_layer_sees_the_bridge(
    host: Namespace, run: Run, pair: list[Space]
) -> None:
    setting = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
    if not setting.exists():
        pytest.skip("this kernel lacks br_netfilter, so bridged packets pass nobody's forward chain")
    host.inside(lambda: setting.write_text("1"))
    host.nft(DOCKER_LIKE)
    assert not pair[0].pings("10.32.0.2", wait=1)
    with_firewall(run)
    assert pair[0].pings("10.32.0.2")


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
def test_rules_for_a_network_with_the_same_addresses_drop_nothing_on_the_bridge(
    host: Namespace, run: Run, bridge: Bridge, pair: list[Space], program: str
) -> None:
    """As Docker 28 has for each container on its own networks."""
    setting = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
    if not setting.exists() or shutil.which(program) is None:
        pytest.skip(f"no br_netfilter or no {program} here")
    host.inside(lambda: setting.write_text("1"))
    host.run(program, "-S")  # makes the table "filter"
    rules = ("-t", "raw", "-S", "PREROUTING")
    host.run(program, "-t", "raw", "-A", "PREROUTING", "-d", "10.32.0.2", "!", "-i", "docker0", "-j", "DROP")
    before = host.run(program, *rules).stdout
    assert not pair[0].pings("10.32.0.2", wait=1)
    firewall = Firewall(replace(CONFIG, gateway=Gateway(bridge.name, bridge.mac, DEFAULT_RESOLVER)))
    run(firewall.start())
    assert pair[0].pings("10.32.0.2")
    assert "tulle: bridged by tulle" in host.run(program, *rules).stdout
    run(firewall.remove())
    assert host.run(program, *rules).stdout == before


def test_a_firewall_of_the_bridge_accepts_its_frames_or_is_reported(
    host: Namespace, run: Run, pair: list[Space]
) -> None:
    async def problems() -> list[str]:
        firewall = Firewall(CONFIG)
        await firewall.start()
        reconciler = Reconciler([firewall])
        await reconciler.check()
        await firewall.stop()
        return list(map(str, reconciler.problems()))

    host.nft(
        "table bridge filter { chain FORWARD { type filter hook forward priority -200; policy drop; }; }"
    )
    assert not pair[0].pings("10.32.0.2", wait=1)
    by_name = "table bridge t { chain c { meta ibrname tulle accept; }; }"
    if host.run("nft", "--check", by_name, check=False).returncode == 0:
        assert run(problems()) == []
        assert pair[0].pings("10.32.0.2")
        assert "--logical-in tulle" in host.run("ebtables-nft", "-L").stdout
    else:
        (problem,) = run(problems())
        assert "cannot match bridges by name; let it accept traffic from and to tulle" in problem


def test_the_exposing_host_forwards(
    host: Namespace, run: Run, bridge: Bridge, pair: list[Space], make_container: Callable[[], Space]
) -> None:
    outside = make_container()
    host.ip(f"link add wire type veth peer name wire netns {outside.name}")
    host.ip("link set wire up", "addr add 192.168.7.1/24 dev wire")
    outside.ip("link set wire up", "addr add 192.168.7.2/24 dev wire")
    outside.ip("route add 10.32.0.0/12 via 192.168.7.1")
    pair[0].ip(f"route add 192.168.7.0/24 via {HERE.ip} dev tulle0")
    host.nft(DOCKER_LIKE)
    with_firewall(run, HERE, bridge=bridge)
    assert pair[0].pings("192.168.7.2")
    assert outside.pings("10.32.0.1")


def test_accepts_are_made_once_and_follow_what_is_exposed(host: Namespace, run: Run, bridge: Bridge) -> None:
    async def hide() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        exposure = Exposure(bridge, firewall)
        await exposure.start()
        await exposure.hide(HERE)
        exposure.stop()
        await firewall.stop()

    host.nft(DOCKER_LIKE)
    for _ in range(2):
        with_firewall(run, HERE, bridge=bridge)
        listed = forward_chain(host)
        for comment in ("within tulle", "out of tulle", "into 10.32.0.0/12"):
            assert listed.count(comment) == 1
    run(hide())
    assert "within tulle" in forward_chain(host)
    assert "out of tulle" not in forward_chain(host)


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
@pytest.mark.parametrize(
    "rules",
    [
        ["-A INPUT -p tcp --dport 22 -j ACCEPT", "-A INPUT -j REJECT"],
        ["-A INPUT -m comment --comment others -j DROP"],
        ["-N LOGDROP", "-A LOGDROP -j LOG", "-A LOGDROP -j DROP", "-A INPUT -j LOGDROP"],
        ["-A INPUT ! -i lo -j DROP"],
    ],
    ids=["reject", "comment", "jump", "interface"],
)
def test_rules_stay_the_same_when_others_save_and_load_them(
    host: Namespace, run: Run, program: str, rules: list[str]
) -> None:
    if shutil.which(program) is None:
        pytest.skip(f"no {program} here")
    for rule in rules:
        host.run(program, *rule.split())
    before = host.run(program, "-S").stdout
    for _ in range(2):
        with_firewall(run)
        saved = host.run(f"{program}-save").stdout
        assert saved.count("tulle: let in for tulle") == 1
        host.run(f"{program}-restore", text=saved)
    run(Firewall(CONFIG).remove())
    assert host.run(program, "-S").stdout == before


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
@pytest.mark.parametrize(
    ("place", "rules", "blocks"),
    [
        ("FORWARD", ["-j DROP"], True),
        ("FORWARD", ["-i tul+ ! -o eth0 -j REJECT"], True),
        ("DOCKER-USER", ["-m comment --comment all -j DROP"], True),
        (
            "DOCKER-USER",
            ["-j DROP", "-m conntrack --ctstate ESTABLISHED -j ACCEPT", "-i eth0 -j RETURN"],
            True,
        ),
        ("FORWARD", ["-i eth0 -j DROP"], False),
        ("DOCKER-USER", ["-s 192.0.2.1 -j DROP"], False),
        ("DOCKER-USER", ["-j DROP", "-s 10.0.0.0/8 -j RETURN"], False),
        ("DOCKER-USER", ["-j DROP", "-s 10.32.0.1 -j RETURN"], False),
        ("DOCKER-USER", ["-j DROP", "-s 192.168.0.0/16 -j RETURN"], True),
        ("DOCKER-USER", ["-d 10.0.0.0/8 -j DROP"], True),
        ("DOCKER-USER", ["-s 10.32.0.0/12 ! -d 192.168.0.0/16 -j DROP"], True),
        ("DOCKER-USER", ["! -d 10.32.0.0/11 -j DROP"], False),
    ],
)
def test_a_rule_of_the_user_that_drops_everything_is_reported(
    host: Namespace, run: Run, program: str, place: str, rules: list[str], blocks: bool
) -> None:
    async def problems() -> list[str]:
        gateway = Gateway("tulle", MAC, DEFAULT_RESOLVER, IPv4Network("10.32.0.0/12"))
        firewall = Firewall(replace(CONFIG, gateway=gateway))
        await firewall.start()
        reconciler = Reconciler([firewall])
        for _ in range(2):
            await reconciler.check(complete=False)
        await firewall.stop()
        return list(map(str, reconciler.problems()))

    setting = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
    if not setting.exists() or shutil.which(program) is None:
        pytest.skip(f"no br_netfilter or no {program} here")
    host.inside(lambda: setting.write_text("1"))
    for words in ("-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", "-P FORWARD DROP"):
        host.run(program, *words.split())
    for rule in rules:
        host.run(program, "-I", place, *rule.split())
    found = run(problems())
    assert len(found) == blocks
    assert not found or "blocked by a rule in ip" in found[0]


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
def test_only_missing_rules_are_repairs_in_dockers_chain(host: Namespace, run: Run, program: str) -> None:
    def iptables(*commands: str) -> None:
        for command in commands:
            host.run(program, *command.split())

    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        reconciler = Reconciler([firewall])
        for change, repairs in (("-I FORWARD 2 -o br-new -j ACCEPT", 0), ("-D FORWARD 2", 1)):
            iptables(change)
            await reconciler.check()
            assert "within tulle" in host.run(program, "-S", "FORWARD", "2").stdout
            assert reconciler.repairs["firewall"] == repairs
        await firewall.stop()

    iptables("-P FORWARD DROP", "-N DOCKER-USER", "-A FORWARD -j DOCKER-USER")
    run(scenario())


def test_removal_deletes_the_accept_rules(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        assert "tulle" in forward_chain(host)
        await firewall.remove()

    host.nft(DOCKER_LIKE)
    run(scenario())
    assert "tulle" not in host.run("nft", "list", "ruleset").stdout


def test_a_chain_that_begins_to_drop_later_is_noticed(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        reconciler = Reconciler([firewall])
        reconciler.start()
        host.nft(DOCKER_LIKE)
        await asyncio.to_thread(wait_until, lambda: "within tulle" in forward_chain(host))
        await reconciler.stop()
        await firewall.stop()

    run(scenario())


def test_chains_that_drop_nothing_are_left_alone(host: Namespace, run: Run) -> None:
    host.nft(DOCKER_LIKE.replace("policy drop", "policy accept"))
    before = host.run("nft", "list", "table", "ip", "filter").stdout
    with_firewall(run)
    assert host.run("nft", "list", "table", "ip", "filter").stdout == before


def test_legacy_iptables_does_not_block_forwarding(host: Namespace, run: Run, pair: list[Space]) -> None:
    setting = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
    if not setting.exists() or shutil.which("iptables-legacy") is None:
        pytest.skip("no br_netfilter or no iptables-legacy here")
    host.inside(lambda: setting.write_text("1"))
    host.run("iptables-legacy", "-P", "FORWARD", "DROP")
    assert not pair[0].pings("10.32.0.2", wait=1)
    with_firewall(run)
    assert pair[0].pings("10.32.0.2")
    before = host.run("iptables-legacy", "-S", "FORWARD").stdout
    assert "tulle: within tulle" in before
    with_firewall(run)
    assert host.run("iptables-legacy", "-S", "FORWARD").stdout == before
    run(Firewall(CONFIG).remove())
    assert host.run("iptables-legacy", "-S", "FORWARD").stdout == "-P FORWARD DROP\n"


def test_legacy_iptables_is_not_loaded_where_it_was_never_used(
    host: Namespace, run: Run, bridge: Bridge
) -> None:
    tables = Path("/proc/thread-self/net/ip_tables_names")
    if not host.inside(tables.exists):
        pytest.skip("this kernel has no old iptables")
    with_firewall(run)
    assert "filter" not in host.inside(tables.read_text)


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
def test_dockers_start_causes_no_repairs(host: Namespace, run: Run, program: str) -> None:
    steps = ["-P FORWARD DROP", "-N DOCKER", "-I FORWARD -o docker0 -j DOCKER"]
    steps += ["-N DOCKER-USER", "-I FORWARD -j DOCKER-USER"]

    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        reconciler = Reconciler([firewall])
        for step in steps:
            host.run(program, *step.split())
            await reconciler.check()
            assert "within tulle" in host.run(program, "-S", "FORWARD").stdout
            assert reconciler.repairs["firewall"] == 0, step
        await firewall.stop()

    run(scenario())


def test_a_chain_may_change_between_the_comparison_and_the_repair(host: Namespace, run: Run) -> None:
    def iptables(*commands: str) -> None:
        for command in commands:
            host.run("iptables-nft", *command.split())

    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        iptables("-P FORWARD DROP", "-N DOCKER-USER", "-I FORWARD -j DOCKER-USER")
        (missing,) = await firewall.differences(complete=True)
        iptables("-D FORWARD -j DOCKER-USER", "-I FORWARD -j DOCKER-USER")  # as for each new network
        await missing.restore()
        assert "within tulle" in host.run("iptables-nft", "-S", "FORWARD", "2").stdout
        await firewall.stop()

    run(scenario())
