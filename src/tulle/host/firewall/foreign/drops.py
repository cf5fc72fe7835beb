"""Finds the nftables chains of other firewalls that are dropping packets right now.

`tulle trace` lists them, to tell users where to look. They are found by reading the drop counters twice.
"""

import time
from collections.abc import Iterator
from typing import NamedTuple

from tulle.host.firewall import tables
from tulle.host.firewall.foreign.nft_rules import DROP, FAMILY_NAMES, chain_name, number_of, parse_rule
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables.nfnetlink import (
    CHAIN_COUNTERS,
    CHAIN_NAME,
    CHAIN_POLICY,
    COUNTER_PACKETS,
    FAMILIES,
    GETCHAIN,
    GETRULE,
    RULE_CHAIN,
    TABLE,
    Message,
    NftSocket,
    text_of,
)
from tulle.host.nftables.owned_table import Table

_NO_COUNTER = -1  # in place of a number of packets


class _Dropping(NamedTuple):
    """A rule that drops packets, or a chain's drop policy, whose ``handle`` is empty."""

    chain: str
    handle: bytes


def find_drops(seconds: float) -> list[str]:
    """The chains that may have dropped packets during this time. Blocking. Raises OSError.

    A rule with a counter, as all iptables rules have, is left out unless the counter has grown. A drop rule
    without a counter is always suspected.
    """
    before = dict(_drops())
    time.sleep(seconds)
    return sorted(
        {
            dropping.chain
            for dropping, packets in _drops()
            if packets == _NO_COUNTER or packets > before.get(dropping, 0)
        }
    )


def _drops() -> Iterator[tuple[_Dropping, int]]:
    """Each rule and chain policy that drops packets, with how many it has dropped, or ``_NO_COUNTER``."""
    with NftSocket() as kernel:
        chains, rules = kernel.dump(GETCHAIN), kernel.dump(GETRULE)
    for message, found in _of_others(chains):
        if number_of(found.get(CHAIN_POLICY, b"")) == DROP:
            chain = chain_name(message.family, text_of(found[TABLE]), text_of(found[CHAIN_NAME]))
            yield _Dropping(chain, b""), _packets(found.get(CHAIN_COUNTERS, b""))
    for message, found in _of_others(rules):
        rule = parse_rule(found)
        if rule.drops:
            chain = chain_name(message.family, text_of(found[TABLE]), text_of(found[RULE_CHAIN]))
            yield _Dropping(chain, rule.handle), _packets(dict(rule.expressions).get("counter", b""))


def _of_others(messages: list[Message]) -> Iterator[tuple[Message, dict[int, bytes]]]:
    """The chains or rules that are not in tulle's tables, each with its netlink attributes."""
    for message in messages:
        found = dict(attributes(message.body))
        if message.family in FAMILIES.values() and not _is_own(message.family, text_of(found[TABLE])):
            yield message, found


def _is_own(family: int, name: str) -> bool:
    return tables.lifetime_of(Table(FAMILY_NAMES[family], name)) is not None  # only tulle's tables have one


def _packets(counter: bytes) -> int:
    """The number of packets in a counter's netlink attributes, which are empty if there is no counter."""
    found = dict(attributes(counter)).get(COUNTER_PACKETS)
    return _NO_COUNTER if found is None else int.from_bytes(found)
