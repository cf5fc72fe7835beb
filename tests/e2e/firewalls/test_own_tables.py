"""What another process changes in an nftables table of tulle is restored."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from e2e.vpn_clients import closed_network
from lab import Host, Lab, Mode, wait_until
from lab.vpn_client import GatewayHost

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

TABLES = {
    "inet tulle": ("input", ""),
    "inet tulle-host": ("chosen", "containers"),
    "inet tulle-resolver": ("local", ""),
    "inet tulle-clients": ("passing", ""),
    "inet tulle-published": ("ports", ""),
    "ip tulle-no-router": ("forward", "links"),
    "ip6 tulle-no-router": ("forward", "links"),
}
"""Each with a chain, and with a set if it has one with elements."""
DAMAGES = {
    "flush table": "flush table {table}",
    "flush chain": "flush chain {table} {chain}",
    "flush set": "flush set {table} {set}",
    "delete rule": "delete rule {table} {chain} handle {handle}",
    "replace rule": "replace rule {table} {chain} handle {handle} counter",
    "delete table": "delete table {table}",
}
"""Fewer than the repairs after which an object is left alone."""


def listed(host: Host, table: str, kind: str) -> list[Any]:
    """The objects of a kind in a table."""
    text = host.run("nft", "--json", "list", "table", *table.split(), check=False).stdout
    return [one[kind] for one in json.loads(text or "{}").get("nftables", ()) if kind in one]


def contents(host: Host) -> dict[str, list[str]]:
    """The words of each table, sorted, because the order of a set's elements can differ."""
    texts = {one: host.run("nft", "list", "table", *one.split(), check=False).stdout for one in TABLES}
    return {table: sorted(text.replace(",", " ").split()) for table, text in texts.items()}


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with Lab() as lab:
        (made,) = closed_network(lab, GatewayHost)
        made.run("sysctl", "-qw", "net.ipv4.ip_forward=0", "net.ipv6.conf.all.forwarding=0")
        address = made.attach(made.container("web"), "--hostname", "web").ip
        made.tulle("port", "add", "443", "web")
        made.tulle("client", "add", "anna")
        wait_until(lambda: all(contents(made).values()), what="all tables exist")
        wait_until(lambda: str(address) in contents(made)["inet tulle-host"])
        wait_until(lambda: '"tulle-wg"' in contents(made)["inet tulle"])
        yield made


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_changed_table_is_restored(host: Host, damage: str) -> None:
    before, script = contents(host), []
    for table, (chain, the_set) in TABLES.items():
        handle = next(one["handle"] for one in listed(host, table, "rule") if one["chain"] == chain)
        if the_set or damage != "flush set":
            script.append(DAMAGES[damage].format(table=table, chain=chain, set=the_set, handle=handle))
    host.nft("\n".join(script))

    def is_restored() -> bool:
        assert contents(host) == before, host.log.read_text()
        return True

    wait_until(is_restored)
