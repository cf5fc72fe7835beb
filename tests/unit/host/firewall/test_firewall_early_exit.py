"""An early exit saves comparisons, and never changes what happens to a packet."""

from collections.abc import Sequence
from ipaddress import IPv4Network
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.host.firewall.default_gateway import Gateway, Routed
from tulle.host.firewall.ruleset import FirewallConfig, Wanted, all_rules
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables.early_exit import SUFFIX, with_early_exits
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    NOTRACK,
    RETURN,
    Expression,
    any_of,
    field,
    match,
    meta,
    transport,
)
from tulle.host.nftables.nft import Rule

DEVICE, PORT, MARK = meta("iifname"), field("th", "dport"), meta("mark")
HIGH_BYTE = transport(16, 8)
SELECTORS = {"from a": match(DEVICE, "a"), "from b": match(DEVICE, "b"), "marked": match(MARK, 0, "!=")}
EXPRESSIONS = [
    *SELECTORS.values(),
    *(match(PORT, ports) for ports in (1, 2, any_of([2, 3]), any_of([1, 5]), 4, any_of(range(4, 11)))),
    match(PORT, any_of(range(254, 260))),
    match(DEVICE, "a", "!="),
    match(PORT, 1, "!="),
    *(match(MARK, mark) for mark in (0, 1)),
    match(MARK, 1, "!="),
    NOTRACK,
]
RULES = st.builds(
    lambda expressions, last: ("input", "", [*expressions, last]),
    st.lists(st.sampled_from(EXPRESSIONS), min_size=1, max_size=3),
    st.sampled_from([DROP, ACCEPT, RETURN, NOTRACK]),
)


def holds(condition: Expression, device: str, port: int, mark: int) -> bool:
    value = (device, port, port >> 8, mark)[(DEVICE, PORT, HIGH_BYTE, MARK).index(condition["left"])]
    match condition["right"]:
        case {"set": members}:
            is_equal = value in members
        case other:
            is_equal = value == other
    return bool(is_equal == (condition["op"] == "=="))


def actions(rules: Sequence[Rule], packet: tuple[str, int, int], chain: str = "input") -> list[Expression]:
    done = []
    for expressions in (rule[2] for rule in rules if rule[0] == chain):
        for expression in expressions:
            if "goto" in expression:
                return [*done, *actions(rules, packet, expression["goto"]["target"])]
            if expression in (ACCEPT, DROP, RETURN):
                return [*done, DROP if expression == DROP else ACCEPT]
            if "match" not in expression:
                done.append(expression)
            elif not holds(expression["match"], *packet):
                break
    return [*done, ACCEPT]


@given(st.lists(RULES, min_size=2, max_size=6))
def test_every_packet_is_treated_as_without_the_exit(rules: list[Rule]) -> None:
    faster = with_early_exits(rules, ["input"], SELECTORS)
    for packet in product("abc", [*range(12), *range(253, 261)], range(3)):
        assert actions(faster, packet) == actions(rules, packet)


@pytest.mark.parametrize("has_pods", [False, True])
@pytest.mark.parametrize("wireguard", ["", "tulle-wg"])
def test_the_long_chains_have_an_exit(wireguard: str, has_pods: bool) -> None:
    inside = IPv4Network("10.32.0.0/12")
    gateway = Gateway("tulle", "02:00:00:00:00:01", DEFAULT_RESOLVER, inside)
    config = FirewallConfig("tulle", 6783, (8080,), DEFAULT_RESOLVER, gateway, wireguard, has_pods)
    rules = all_rules(config, Wanted(routed=Routed.of([inside], []), publishes=True, has_clients=True))
    with_exit = {chain.removesuffix(SUFFIX) for chain, _, _ in rules if chain.endswith(SUFFIX)}
    assert with_exit >= {"spoofed", "input", "forward", "untracked", "leaving"}
    assert not wireguard or "delivered" in with_exit
    assert has_pods or with_exit >= {"marked", "translated", "before_routing", "hidden"}


def test_wireguard_needs_no_base_chain_of_its_own() -> None:
    plain, encrypted = (all_rules(FirewallConfig("tulle", wireguard=name), Wanted()) for name in ("", "wg"))
    assert {rule[0].removesuffix(SUFFIX) for rule in encrypted} == {
        rule[0].removesuffix(SUFFIX) for rule in plain
    }
