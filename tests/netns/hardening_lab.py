"""Hardened firewalls, and servers behind them."""

import asyncio
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest

from lab.reach import Echo
from netns.gateway_lab import Boxes
from tulle.core.containers.port_mappings import commands
from tulle.core.requests import Published
from tulle.host.firewall.published_ports import PublishedPortsTable
from tulle.host.firewall.table import Firewall
from tulle.host.nftables import nft
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend

HERE, BANNED, BACKEND = "192.168.7.1", "192.168.7.3", IPv4Address("10.40.1.1")
RPFILTER = "-t raw -A PREROUTING -m rpfilter --invert -j DROP"
SHOREWALL = "-t mangle -A FORWARD -j MARK --set-xmark 0/0xff"


def iptables(*rules: str, program: str = "iptables-nft") -> str:
    return "; ".join(f"{program} {rule}" for rule in rules)


def nftables(hook: str, rules: str, table: str = "admin") -> str:
    return f"nft 'table inet {table} {{ chain c {{ type filter hook {hook}; {rules}; }}; }}'"


@pytest.fixture
def servers(boxes: Boxes) -> Iterator[None]:
    boxes["outside"].ip(f"address add {BANNED}/24 dev wire")
    with Echo(boxes["outside"], 80), Echo(boxes["back"], 80):
        yield


async def publish(firewall: Firewall) -> None:
    """Port 8080 on all hosts, and port 8081 as for Podman."""
    table = PublishedPortsTable(firewall, "tulle")
    await table.publish({Port("tcp", 8080): frozenset({Backend(BACKEND, 80)})}, {})
    await asyncio.to_thread(nft.apply_here, commands("tl1", 4, {4: BACKEND}, [Published(80, 8081)]))
    assert await firewall.differences(complete=True) == [], "its rules read back as they were written"
