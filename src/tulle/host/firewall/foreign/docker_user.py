"""Lets the administrator's rules in the iptables chain DOCKER-USER match a container's tulle address, for
traffic to the container's Docker ``ports``.

Docker forwards these ports to the container's second address, on docker_gwbridge, which `docker inspect` does
not show. A rule for the tulle address would never match. So tulle's table rewrites the docker_gwbridge
address to the tulle address just before the forward chains of iptables, and restores it just after them.
Docker's own accept rule for the port then no longer matches, so tulle adds an accept rule after DOCKER-USER
(``AcceptedTraffic.after_docker_user``).

``address_rules`` finds the administrator's rules, ``choose`` decides for each container whether to rewrite
its address, and ``commands`` builds the table.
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
    """A rule in DOCKER-USER that tests an address."""

    condition: Condition  # the test of the address
    rest: ForeignRule  # the rule without that address, to compare it with other rules
    name: str  # for messages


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
    """The rule with the values of its ``address`` condition blanked out, so that twins compare equal."""
    conditions = (Condition(each.field) if each == address else each for each in rule.conditions)
    return ForeignRule(tuple(conditions), rule.verdict, rule.target)


class Choice(NamedTuple):
    """Which address of a container DOCKER-USER sees. ``shows_own``: the tulle address.

    Some rules may need the tulle address, and others the docker_gwbridge address. ``shows_own`` is then
    False, and two rule names explain the conflict: ``ignored_rule`` needs the tulle address, but ``obstacle``
    would stop matching if the address were rewritten.
    """

    shows_own: bool
    ignored_rule: str = ""
    obstacle: str = ""


def choose(rules: list[AddressRule], container: PortAddresses) -> Choice:
    """Decide which of a container's two addresses the rules should see.

    Two rules are *twins* if they differ only in their address. The tulle address is chosen if a rule has it
    as the destination and has no twin for the docker_gwbridge address. In addition, each rule for the
    docker_gwbridge address must have a twin for the tulle address, so that no rule loses its effect.
    """
    for_own, for_gwbridge = _matching(rules, container.own), _matching(rules, container.on_gwbridge)
    only_for_own = _without_twin(for_own, for_gwbridge)
    needing_own = [rule for rule in only_for_own if rule.condition.field is Field.DESTINATION]
    if not needing_own:
        return Choice(shows_own=False)
    only_for_gwbridge = _without_twin(for_gwbridge, for_own)
    if only_for_gwbridge:
        return Choice(shows_own=False, ignored_rule=needing_own[0].name, obstacle=only_for_gwbridge[0].name)
    return Choice(shows_own=True)


def _matching(rules: list[AddressRule], address: IPv4Address) -> list[AddressRule]:
    return [rule for rule in rules if rule.condition.matches({rule.condition.field: single(int(address))})]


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
    # The mark tells the chain "after" which packets to restore. The mark 0 means none.
    replaced = [marks.give(marks.PACKET, marks.DOCKER_PORT), ACCEPT]
    # A rule is (chain, comment, expressions). ACCEPT only ends this chain.
    yield "before", "only published ports", [NOT_TRANSLATED, ACCEPT]
    other_bridge = match(meta("iifname"), any_of(sorted({GWBRIDGE, *client_bridges})), "!=")
    yield "before", "Docker's networks", [match(meta("iifkind"), "bridge"), other_bridge, ACCEPT]
    for veth, own, on_gwbridge in containers:
        for address, direction in ((destination, entering), (source, leaving)):
            expressions = [match(address, str(on_gwbridge)), *direction, put(address, str(own)), *replaced]
            yield "before", f"{veth}={on_gwbridge}", expressions  # ``gwbridge_addresses`` parses this comment
    # Conntrack still has the docker_gwbridge address, as the source of replies.
    tracked = {"ct": {"key": "ip saddr", "dir": "reply"}}
    yield "after", "other traffic", [marks.has(marks.PACKET, marks.DOCKER_PORT, "!="), ACCEPT]
    yield "after", "requests", [IS_REQUEST, put(destination, tracked), marks.give(marks.PACKET, 0)]
    yield "after", "replies", [IS_REPLY, put(source, tracked), marks.give(marks.PACKET, 0)]
