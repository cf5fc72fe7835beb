import json
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface
from typing import Any

import pytest

from tulle.host.firewall.ruleset import Exposed, FirewallConfig, OtherHosts, Wanted, all_rules, whole_table
from tulle.host.nftables.commands import Command, as_json

CONFIG = FirewallConfig("tulle", closed_ports=(8080,), resolver=IPv4Address("169.254.53.53"))


def added(commands: list[Command], kind: str) -> list[dict[str, Any]]:
    listed = json.loads(as_json(commands))["nftables"]
    return [command["add"][kind] for command in listed if kind in command.get("add", {})]


def comments(config: FirewallConfig, *exposed: Exposed) -> list[str]:
    return [comment for _chain, comment, _ in all_rules(config, Wanted(exposed))]


def test_the_table_replaces_whatever_has_its_name() -> None:
    verbs = [command.verb for command in whole_table(CONFIG, [], Wanted())[:3]]
    assert verbs == ["add", "delete", "add"]


def test_peers_go_into_the_set_of_their_kind() -> None:
    elements = added(whole_table(CONFIG, ["10.0.0.2", "fd00::1", "10.0.0.1"], Wanted()), "element")
    assert {one["name"]: one["elem"] for one in elements} == {
        "peers4": ["10.0.0.1", "10.0.0.2"],
        "peers6": ["fd00::1"],
    }
    assert added(whole_table(CONFIG, [], Wanted()), "element") == []


def test_each_rule_has_a_unique_chain_and_comment() -> None:
    exposed = [Exposed(IPv4Interface("10.32.0.9/12")), Exposed(IPv4Interface("10.99.0.9/24"))]
    names = [rule[:2] for rule in all_rules(CONFIG, Wanted(exposed))]
    assert len(names) == len(set(names))


def test_connections_are_tracked_only_where_something_is_masqueraded() -> None:
    plain = Exposed(IPv4Interface("10.32.0.9/12"), masquerade=False)
    for exposed, tracked in (([], False), ([plain], False), ([Exposed(plain.address)], True)):
        chains = {chain["name"] for chain in added(whole_table(CONFIG, [], Wanted(exposed)), "chain")}
        assert ("postrouting" in chains) is tracked


def test_containers_reach_the_host_only_where_it_is_exposed() -> None:
    assert "nothing else over IPv4" in comments(CONFIG)
    assert "nothing else over IPv4" not in comments(CONFIG, Exposed(IPv4Interface("10.32.0.9/12"), False))


def test_two_addresses_of_one_subnet_are_masqueraded_once() -> None:
    exposed = [Exposed(IPv4Interface(text)) for text in ("10.32.0.9/12", "10.32.0.10/12")]
    assert comments(CONFIG, *exposed).count("from 10.32.0.0/12") == 1


def test_without_a_resolver_it_needs_no_rules() -> None:
    assert "names" in comments(CONFIG)
    assert "names" not in comments(FirewallConfig("tulle"))


@pytest.mark.parametrize(("port", "closed"), [(6783, {6783, 6784, 8080}), (7000, {7000, 7001, 8080})])
def test_closed_ports_follow_the_mesh_port(port: int, closed: set[int]) -> None:
    config = FirewallConfig("tulle", port=port, closed_ports=(8080,))
    (rule,) = [rule for _, comment, rule in all_rules(config, Wanted()) if comment == "no control from tulle"]
    assert set(rule[2]["match"]["right"]["set"]) == closed


def test_containers_are_kept_from_the_ports_of_other_hosts() -> None:
    others = OtherHosts(frozenset({"10.0.0.2", "fd00::2"}), frozenset({7000, 9090}))
    rules = all_rules(CONFIG, Wanted(others=others))
    (rule,) = [rule for _, comment, rule in rules if comment == "no API of others"]
    compared = [one["match"]["right"] for one in rule if "match" in one]
    assert {"set": ["10.0.0.2"]} in compared
    assert {"set": [7000, 8080, 9090]} in compared


def test_container_bridges_are_guarded_too() -> None:
    assert {"no control from tulle", "no control from docker0"} <= set(comments(CONFIG))


def test_tunnel_packets_cannot_leave_without_wireguard() -> None:
    config = replace(CONFIG, wireguard="tulle-wg")
    added_rules = [rule for rule in all_rules(config, Wanted()) if rule not in all_rules(CONFIG, Wanted())]
    leaving = [expressions for chain, _, expressions in added_rules if chain == "leaving_rules"]
    assert all(rule[-1] == {"drop": None} for rule in leaving)
    assert {str(rule[-2]["match"]["right"]) for rule in leaving} == {"tulle-wg", "wireguard"}
