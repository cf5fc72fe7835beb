"""docs/dev/datapath.md lists what a running host has in its kernel."""

import json
import re
from pathlib import Path

import pytest

from lab import Host, Lab, wait_until
from tulle.host.wireguard.device import TABLE as WIREGUARD_TABLE

pytestmark = pytest.mark.wireguard

PAGE = (Path(__file__).parents[3] / "docs" / "dev" / "datapath.md").read_text()
CHAIN_ROW = re.compile(r"^\| (\w+) \| (-?\d+) \| `([\w-]+ \w+)` \|", re.MULTILINE)
CONDITIONAL = {
    "tulle answers",
    "tulle output",
    "tulle postrouting",
    "tulle-no-router forward",
}
"""These depend on the kernel, its sysctls, another firewall or a container engine."""


def section(title: str) -> str:
    return PAGE.partition(f"### {title}\n")[2].partition("\n#")[0]


def nftables(host: Host, kind: str) -> list[dict[str, str]]:
    listed = json.loads(host.run("nft", "--json", "list", f"{kind}s").stdout)["nftables"]
    return [entry[kind] for entry in listed if kind in entry]


def base_chains(host: Host) -> set[tuple[str, str, str]]:
    chains = [
        chain for chain in nftables(host, "chain") if "hook" in chain and chain["table"] != "tulle-check"
    ]
    return {(chain["hook"], str(chain["prio"]), f"{chain['table']} {chain['name']}") for chain in chains}


def test_the_page_lists_the_tables_chains_and_routing_rules(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.attach(host.container("web"), "--hostname", "web")
    host.tulle("port", "add", "8443:8080", "web")
    listed = set(CHAIN_ROW.findall(section("Base chains")))
    expected = {row for row in listed if row[2] not in CONDITIONAL}
    wait_until(lambda: expected <= base_chains(host), 60, "the host has all chains of the page")
    assert base_chains(host) - listed == set()

    tables = {f"{table['family']} {table['name']}" for table in nftables(host, "table")}
    assert tables - set(re.findall(r"`([^`]+)`", section("Tables"))) == set()

    def routing_rules() -> list[tuple[str, str]]:
        rules = host.run("ip", "-4", "rule").stdout.replace("from all ", "")
        found = re.findall(r"^\d+:\s+(.*) (?:lookup (678\d)|goto \d+)", rules, re.MULTILINE)
        return [rule for rule in found if rule[1] != str(WIREGUARD_TABLE)]  # in words on the page

    on_page = re.findall(r"^\| `([^`]+)`[^|]*\| (\d*) ?\|", section("Routing"), re.MULTILINE)
    wait_until(lambda: routing_rules() == on_page, 60, f"the routing rules are {on_page}")
