"""Keeps other firewalls' reverse-path (anti-spoofing) rules, such as ``-m rpfilter``, from dropping
containers' packets.

Such a rule, a *check*, drops a packet unless the host has a route back to its source, and the host has no
plain routes to containers (``marks``). So tulle inserts an *exemption* before the check, for container
addresses that arrive on tulle's own interfaces. This module only computes these rules.

Netfilter cannot skip a single rule, so an exemption skips the whole rest of the chain. The exempted packets
must still get the verdict that the skipped rules would give them. So tulle copies the later drop rules, such
as Docker's, in front of the exemption. If the skipped rules are too complex to copy, tulle adds no exemption,
because the administrator's explicit rules take precedence.

A rule's ``Place`` is its chain and position. Rules are tested with a sample ``Packet`` that has only some
fields, and so stands for many packets. ``rule.matches`` is True if the rule matches all of them, False if it
matches none, and None if it matches only some or the result is unknown.
"""

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import NamedTuple

from tulle.host.firewall.foreign import default_deny
from tulle.host.firewall.foreign.foreign_rules import (
    COMMENT_PREFIX,
    FAMILIES_OF,
    REVERSE_PATHS,
    BaseChain,
    Condition,
    Field,
    ForeignRule,
    ForeignTable,
    Packet,
    Place,
    Verdict,
    addresses,
    subnet_of,
)

_ACCEPT_OR_RETURN = Verdict.ACCEPT, Verdict.RETURN
_LATER_DROP, _EXEMPTION = f"{COMMENT_PREFIX}a later drop", f"{COMMENT_PREFIX}valid reverse path"


class Source(NamedTuple):
    """A subnet whose packets legitimately arrive on the interface ``link``, and need an exemption.

    ``is_tunnel``: these are tunnel packets inside WireGuard, so their destination is in the same subnet.
    """

    link: str
    subnet: IPv4Network | IPv6Network
    is_tunnel: bool = False

    @property
    def family(self) -> str:
        return f"ipv{self.subnet.version}"

    def packet(self, passes: bool) -> Packet:
        """A sample packet from this source, whose reverse path is valid if ``passes``."""
        ends = (Field.SOURCE, Field.DESTINATION) if self.is_tunnel else (Field.SOURCE,)
        return {
            Field.FAMILY: self.family,
            Field.INCOMING: self.link,
            **dict.fromkeys(REVERSE_PATHS, "valid" if passes else "invalid"),
            **dict.fromkeys(ends, addresses(self.subnet)),
        }


def checks(table: ForeignTable, base: BaseChain) -> list[Place]:
    """The reverse-path rules of a chain. Empty for firewalld, which finds tulle's routes by the marks."""
    if base.hook != "prerouting" or table.name.startswith("firewalld"):
        return []
    return [
        place
        for place, rule in table.reachable(base.name)
        if any(condition.field in REVERSE_PATHS for condition in rule.conditions)
    ]


def using_marks(table: ForeignTable, places: list[Place]) -> Iterator[Place]:
    """The checks among ``places`` that look up the route with the packet's mark, in chains that tulle may
    edit.
    """
    for place in places:
        fields = (condition.field for condition in table.rules(place.chain)[place.position].conditions)
        if Field.REVERSE_PATH_BY_MARK in fields and default_deny.is_editable(place.chain):
            yield place


def exemptions(
    table: ForeignTable, places: list[Place], source: Source
) -> Iterator[tuple[Place, list[ForeignRule]]]:
    """Yield the place of each check that needs an exemption for a source, with the rules to insert before it.

    ``places`` comes from ``checks``. In each chain, only the first check that may match the source needs an
    exemption. The list of rules is empty if no exemption is possible: the skipped rules are too complex, or
    tulle must not edit the chain, such as one of Docker's.
    """
    if table.family not in FAMILIES_OF[source.family]:
        return
    first: dict[str, Place] = {}
    for place in places:
        may_match = _results(table.rules(place.chain)[place.position], source) != {False}
        if may_match:
            first.setdefault(place.chain, place)
    for place in first.values():
        rules = _stand_ins(table, place, source) if default_deny.is_editable(place.chain) else []
        yield place, rules


def without_exemption(
    tables: Iterable[ForeignTable], sources: Sequence[Source], version: int
) -> Iterator[str]:
    """The names of the checks from which these sources cannot be exempted, for one IP version."""
    for table in tables:
        places = [place for base in table.base_chains for place in checks(table, base)]
        for source in (source for source in sources if source.subnet.version == version):
            yield from (
                table.rule_name(place) for place, rules in exemptions(table, places, source) if not rules
            )


def _results(rule: ForeignRule, source: Source) -> set[bool | None]:
    """The results of ``rule.matches`` for the source's packets, with a valid and an invalid reverse path."""
    return {rule.matches(source.packet(passes)) for passes in (True, False)}


def _checks_all_packets(rule: ForeignRule, source: Source) -> bool:
    """Whether the reverse path alone decides if this rule matches the source's packets, and it has effect."""
    return rule.verdict is not Verdict.LOG and _results(rule, source) == {True, False}


def _stand_ins(table: ForeignTable, check: Place, source: Source) -> list[ForeignRule]:
    """The rules that replace the rest of a chain, from ``check`` on, for a source; empty if that is
    impossible.

    They are copies of the later drops, and then the exemption. For example, ``CHECK drop; daddr D drop``
    needs ``iif tulle daddr D drop; iif tulle saddr SUBNET return``.

    A drop can be copied only if it applies to all of the source's packets to one destination subnet. There is
    one exception. Docker 28.0 and 28.1 drop packets from other interfaces to some ports of an address
    (`! -i docker0`; ``filterDirectAccess`` in moby's bridge driver). Such a drop is copied for all ports.
    """
    rest = table.rules(check.chain)[check.position :]
    packet = source.packet(passes=True)  # the goal is the verdict that a valid reverse path would get
    # A copy may drop more than its original. That is harmless only if the check applies to all packets of the
    # source, because then none of them would pass without tulle's rules either.
    checks_all = any(_checks_all_packets(rule, source) for rule in rest)
    scope = [Condition(Field.INCOMING, (source.link,))]
    if table.family == "inet":
        scope.append(Condition(Field.FAMILY, (source.family,)))
    rules = []
    verdict = Verdict.RETURN  # the exemption's; it acts like the end of the chain
    for rule in rest:
        matches = rule.matches(packet)
        if matches is True and rule.verdict in _ACCEPT_OR_RETURN:  # no packet reaches a later rule
            verdict = rule.verdict
            break
        if matches is False or rule.verdict in (*_ACCEPT_OR_RETURN, Verdict.LOG):  # it drops no packet
            continue
        # The exemption would skip a rule that may affect some packets. Copy the rule, or give up.
        destination = _destination(rule, source.subnet.version)
        if destination is None or rule.verdict is not Verdict.DROP or not checks_all:
            return []
        drops_whole_destination = rule.matches({**packet, Field.DESTINATION: destination.values[0]})
        is_like_docker = any(each.field is Field.INCOMING and each.negated for each in rule.conditions)
        if not (drops_whole_destination or is_like_docker):
            return []
        rules.append(ForeignRule((*scope, destination), Verdict.DROP, comment=_LATER_DROP))
    from_subnet = Condition(Field.SOURCE, (addresses(source.subnet),))
    return [*rules, ForeignRule((*scope, from_subnet), verdict, comment=_EXEMPTION)]


def _destination(rule: ForeignRule, version: int) -> Condition | None:
    """The rule's condition that its destination is in one subnet; None if it has no such condition."""
    for condition in rule.conditions:
        match condition:
            case Condition(field=Field.DESTINATION, values=(range() as span,), negated=False):
                subnet = subnet_of(span)
                if subnet.version == version and addresses(subnet) == span:
                    return condition
    return None
