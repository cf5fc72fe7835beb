"""Lets the administrator's rules in the iptables chain DOCKER-USER match a container's tulle address in the
traffic of its ``ports``.

Docker forwards these ports to the container's address on docker_gwbridge, which `docker inspect` does not
show. tulle's table replaces that address just before the forward chains of iptables, and restores it just
after them. Docker's rule for the port no longer matches then, so tulle accepts the packets after DOCKER-USER.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.host.firewall import marks
from tulle.host.firewall.foreign.default_deny import USER_CHAIN
from tulle.host.firewall.foreign.foreign_rules import Condition, Field, ForeignRule, ForeignTable, single
from tulle.host.firewall.tables import DOCKER_PORTS
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    ACCEPT,
    IS_REPLY,
    IS_REQUEST,
    NOT_TRANSLATED,
    any_of,
    field,
    match,
    meta,
    put,
)
from tulle.networks.docker_subnets import GWBRIDGE

_CHAINS = nft.Chain("before", "forward", "filter", -1), nft.Chain("after", "forward", "filter", 1)


class AddressRule(NamedTuple):
    """A rule in DOCKER-USER that tests an address. ``rest``: the rule without that address."""

    condition: Condition
    rest: ForeignRule
    name: str


class PortAddresses(NamedTuple):
    """The tulle address and the docker_gwbridge address of the container with this host-side veth."""

    veth: str
    own: IPv4Address
    on_gwbridge: IPv4Address


def address_rules(tables: Iterable[ForeignTable]) -> list[AddressRule]:
    """The rules that test an address, in DOCKER-USER and in the chains that it calls; none unless some rule
    tests a destination.
    """
    found = [
        AddressRule(condition, _without(rule, condition), table.rule_name(place))
        for table in tables
        if table.family == "ip"
        for place, rule in table.reachable(USER_CHAIN)
        for condition in rule.conditions
        if condition.field in (Field.SOURCE, Field.DESTINATION) and condition.values
    ]
    return found if any(rule.condition.field is Field.DESTINATION for rule in found) else []


def _without(rule: ForeignRule, address: Condition) -> ForeignRule:
    conditions = (Condition(each.field) if each == address else each for each in rule.conditions)
    return ForeignRule(tuple(conditions), rule.verdict, rule.target)


class Choice(NamedTuple):
    """``shows_own``: the rules see the container's tulle address.

    If rules need both addresses, it is False, and two rule names explain the conflict: ``ignored_rule`` needs
    the tulle address, but ``obstacle`` would no longer match then.
    """

    shows_own: bool
    ignored_rule: str = ""
    obstacle: str = ""


def choose(rules: list[AddressRule], container: PortAddresses) -> Choice:
    """Decide which of a container's two addresses the rules should see.

    It is the tulle address if a rule needs that, and each rule for the docker_gwbridge address has a *twin*
    for the tulle address: a rule that differs only in the address.
    """
    own, other = (  # the rules that match the tulle address, and the docker_gwbridge address
        [rule for rule in rules if rule.condition.matches({rule.condition.field: single(int(address))})]
        for address in (container.own, container.on_gwbridge)
    )
    needing = [rule for rule in _without_twin(own, other) if rule.condition.field is Field.DESTINATION]
    if needing and (obstacles := _without_twin(other, own)):
        return Choice(False, needing[0].name, obstacles[0].name)
    return Choice(bool(needing))


def _without_twin(rules: list[AddressRule], others: list[AddressRule]) -> list[AddressRule]:
    surplus = Counter(rule.rest for rule in rules) - Counter(rule.rest for rule in others)
    return [rule for rule in rules if rule.rest in surplus]


def commands(containers: list[PortAddresses], client_bridges: Sequence[str] = ()) -> list[nft.Command]:
    """The commands that replace the table; empty if it is not needed.

    ``client_bridges``: the bridges whose packets are treated like external clients' packets. Packets from
    other bridges stay with Docker's rules, which isolate its networks.
    """
    return DOCKER_PORTS[4].commands(_CHAINS, _rules(containers, client_bridges) if containers else ())


def gwbridge_addresses(comments: Iterable[str]) -> dict[str, IPv4Address]:
    """The containers' addresses on docker_gwbridge by host-side veth, from the comments of a previous
    daemon's table.
    """
    pairs = (comment.partition("=") for comment in comments)
    return {veth: IPv4Address(address) for veth, _, address in pairs if address}


def _rules(containers: list[PortAddresses], client_bridges: Sequence[str]) -> Iterator[nft.Rule]:
    source, destination = field("ip", "saddr"), field("ip", "daddr")
    entering = [match(meta("oifname"), GWBRIDGE), match(meta("iifname"), GWBRIDGE, "!="), IS_REQUEST]
    # Replies that have a mark already go to tulle's containers and need it, so they are left alone.
    leaving = [match(meta("iifname"), GWBRIDGE), IS_REPLY, marks.has(marks.PACKET, 0)]
    replaced = [marks.give(marks.PACKET, marks.DOCKER_PORT), ACCEPT]
    # A rule is (chain, comment, expressions). ACCEPT only ends this chain.
    yield "before", "only published ports", [NOT_TRANSLATED, ACCEPT]
    other_bridge = match(meta("iifname"), any_of(sorted({GWBRIDGE, *client_bridges})), "!=")
    yield "before", "Docker's networks", [match(meta("iifkind"), "bridge"), other_bridge, ACCEPT]
    for veth, own, on_gwbridge in containers:
        for address, path in ((destination, entering), (source, leaving)):
            expressions = [match(address, str(on_gwbridge)), *path, put(address, str(own)), *replaced]
            yield "before", f"{veth}={on_gwbridge}", expressions
    # Conntrack still has the docker_gwbridge address, as the source of replies.
    tracked = {"ct": {"key": "ip saddr", "dir": "reply"}}
    yield "after", "other traffic", [marks.has(marks.PACKET, marks.DOCKER_PORT, "!="), ACCEPT]
    yield "after", "requests", [IS_REQUEST, put(destination, tracked), marks.give(marks.PACKET, 0)]
    yield "after", "replies", [IS_REPLY, put(source, tracked), marks.give(marks.PACKET, 0)]
