"""Tables of other software, which may be written by any version of nft and owned by their process."""

import struct
import subprocess
from pathlib import Path

import pytest

from lab import wait_until
from lab.namespace import Namespace
from netns.support import Run
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.netlink_socket import attribute
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables.nfnetlink import NEWCHAIN, NEWSET, NEWTABLE, SET_ID, Message, NftSocket
from tulle.host.reconcile.reconciler import Reconciler
from tulle.host.reconcile.repair_limit import LIMIT

CONFIG = FirewallConfig("tulle", resolver=DEFAULT_RESOLVER)
INET = 1
FAIL2BAN = bytes.fromhex("0e0001006632622d7461626c65000000")
NEW_SET = bytes.fromhex(
    "0e0001006632622d7461626c6500000012000200616464722d7365742d73736864000000080004000000000708000500"
    "0000000414000d000004020000000308000404000000010004000900"
)
"""A set for IPv4 addresses as nft 1.1.7 makes it. libnftables 1.0.6 ends its process when it reads that."""
OWNED = 2
"""Flag of a table that only the socket that made it may change."""


@pytest.fixture(autouse=True)
def no_message_bus(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The firewalld of the machine must not be asked."""
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={tmp_path}/none")


def test_a_set_of_a_newer_nft_does_no_harm(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        with NftSocket() as kernel:
            number = attribute(SET_ID, struct.pack(">I", 1))
            kernel.change([Message(NEWTABLE, INET, FAIL2BAN), Message(NEWSET, INET, NEW_SET + number)])
        firewall = Firewall(CONFIG)
        await firewall.start()
        await firewall.set_peers(["192.168.7.2"])
        await firewall.set_peers([])
        assert not await Reconciler([firewall]).check()
        await firewall.remove()

    run(scenario())


def test_chains_that_nobody_else_may_change_are_reported(host: Namespace, run: Run) -> None:
    """As firewalld makes them: with a table of its own, whose last word is to reject."""
    table = attribute(1, b"firewalld\0")
    hooks = {"filter_INPUT": 1, "filter_FORWARD": 2}

    def chain(name: str, hook: int) -> Message:
        place = attribute(1, struct.pack(">I", hook)) + attribute(2, struct.pack(">i", 10))
        body = table + attribute(3, name.encode() + b"\0") + attribute(4 | 0x8000, place)
        return Message(NEWCHAIN, INET, body + attribute(5, bytes(4)) + attribute(7, b"filter\0"))

    async def scenario() -> list[str]:
        with NftSocket() as other:
            owned = Message(NEWTABLE, INET, table + attribute(2, struct.pack(">I", OWNED)))
            other.change([owned, *(chain(name, hook) for name, hook in hooks.items())])
            firewall = Firewall(CONFIG)
            await firewall.start()
            reconciler = Reconciler([firewall])
            assert not await reconciler.check()
            said = list(map(str, reconciler.problems()))
            await firewall.remove()
        return said

    said = run(scenario())
    assert len(said) == 2
    for name in hooks:
        assert any(name in one and "firewall-cmd --permanent --add-port=6783/tcp" in one for one in said)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("interfaces", "ports", "is_enough"),
    [
        ("{ lo, tulle }", "6783", True),
        ("{ lo, tulle }", "6700-6800", True),
        ("{ lo, tulle }", "{ 22, 6783 }", True),
        ("{ lo, tulle }", "{ 22, 6780-6790 }", True),
        ("{ lo, tulle }", "{ 22, 6790 }", False),
        ("{ lo, tulle }", "{ 22-80, 6790 }", False),
        ("{ lo, tulle }", "!= { 6783, 6784 }", False),
        ('"tulle*"', "6783", True),
        ('"eth*"', "6783", False),
    ],
)
def test_the_report_ends_when_the_owner_has_rules_for_tulle(
    host: Namespace, run: Run, interfaces: str, ports: str, is_enough: bool
) -> None:
    table = f"""add table inet other {{ flags owner; }}
        add chain inet other in {{ type filter hook input priority 10; policy drop; }}
        add rule inet other in iifname {interfaces} accept
        add rule inet other in ip saddr 10.0.0.0/24 tcp dport {ports} accept
    """

    async def problems() -> list[str]:
        firewall = Firewall(CONFIG)
        await firewall.start()
        reconciler = Reconciler([firewall])
        await reconciler.check()
        await firewall.remove()
        return list(map(str, reconciler.problems()))

    command = ["nsenter", f"--net={host.path}", "nft", "-i"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as owner:
        print(table, file=owner.stdin, flush=True)
        wait_until(lambda: "10.0.0.0/24" in host.run("nft", "list", "ruleset").stdout, what="the table")
        assert len(run(problems())) == (0 if is_enough else 1)


def test_drop_rules_that_come_and_go_before_routing_cause_no_repair_loop(host: Namespace, run: Run) -> None:
    """Docker 28 has one for each container on its bridges."""
    host.nft("table ip raw { chain PREROUTING { type filter hook prerouting priority raw; }; }")

    async def scenario() -> None:
        firewall = Firewall(CONFIG)
        await firewall.start()
        reconciler = Reconciler([firewall])
        for _ in range(LIMIT + 1):
            host.nft("flush chain ip raw PREROUTING; add rule ip raw PREROUTING ip daddr 172.17.0.2 drop")
            await reconciler.check()
            assert "bridged by tulle" in host.run("nft", "list", "table", "ip", "raw").stdout
        assert (reconciler.problems(), reconciler.repairs["firewall"]) == ([], 0)
        await firewall.remove()

    run(scenario())
