"""Decides where tulle's accept rules go in another firewall's table.

An accept rule in tulle's own table does not override a drop in another table. So each chain with a default
deny (``default_deny``) needs accept rules too. They go in two main places:

- The rules for other machines come just before each default deny, so that the administrator's explicit rules
  take precedence.
- The rules for tulle's own interfaces come first, but after DOCKER-USER. `ufw deny 53` or a list of bogons is
  not meant for containers' DNS queries, or for the inside of a WireGuard tunnel.

For example, with tulle's rules in capitals:

    before   deny 53; allow 22; drop
    after    ACCEPT from tulle's bridge; deny 53; allow 22; ACCEPT other hosts; drop

``plans`` returns the wanted rules of each chain. ``foreign_chains`` applies a plan to nftables, and
``legacy_iptables`` to legacy iptables.

A ``Place`` is a chain and a position among its rules, not counting tulle's. The *scope* of a default deny is
the conditions under which it drops, such as one interface.

Rules are tested with a sample ``Packet``, whose missing fields may have any value. So ``matches`` has three
results: True, False and None for "perhaps". Only ``is False`` rules a match out.
"""

import itertools
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tulle.host.firewall.foreign import default_deny, reverse_path
from tulle.host.firewall.foreign.accepted_traffic import AcceptedTraffic
from tulle.host.firewall.foreign.default_deny import PROTOCOLS, first_position
from tulle.host.firewall.foreign.foreign_rules import (
    UNSELECTIVE,
    BaseChain,
    Condition,
    Field,
    ForeignRule,
    ForeignTable,
    Packet,
    Place,
    Verdict,
)

_UFW_DEFAULT_CHAINS = tuple(
    f"{ufw}-{stage}-" for ufw in ("ufw", "ufw6") for stage in ("after-logging", "reject", "track")
)
"""Prefixes of the chains with which ufw handles what its rules have not accepted."""
_DOCKER_PORT_CHAINS = "DOCKER", "DOCKER-FORWARD"
_IPV4 = Condition(Field.FAMILY, ("ipv4",))


class ChainPlan(NamedTuple):
    """The wanted ``rules`` of one foreign chain, in order: its owner's rules, with tulle's inserted.

    ``hook``: the netfilter hook from which packets reach the chain; "" if the plan only removes tulle's
    rules.
    """

    table: ForeignTable
    chain: str
    hook: str
    rules: Sequence[ForeignRule]

    def __str__(self) -> str:
        return self.table.chain_name(self.chain)

    @property
    def actual(self) -> Sequence[ForeignRule]:
        return self.table.chains.get(self.chain, ())

    @property
    def differs(self) -> bool:
        """Whether the chain must be written. A rule's ``meaning`` is its conditions, verdict and comment."""
        # Rules in a form that `iptables-save` would misread are rewritten, even if they mean the same.
        if self.table.is_unsafe_to_save(self.chain):
            return True
        return [rule.meaning for rule in self.actual] != [rule.meaning for rule in self.rules]

    def is_routine(self, written: Sequence[ForeignRule]) -> bool:
        """Whether normal operation explains the difference, so that fixing it is not reported as a repair.

        ``written``: the rules that tulle last wrote to the chain. There are two routine cases:

        - None of these rules was removed. For example, a new rule of fail2ban or Docker has only displaced
          them.
        - Docker rewrites the chain for each container. Its nftables backend replaces all rules, and its
          iptables backend adds or removes a drop rule in prerouting.
        """
        missing = {rule.meaning for rule in self.rules} - {rule.meaning for rule in self.actual}
        was_removed = any(rule.meaning in missing for rule in written)
        is_rewritten_by_docker = self.table.name == "docker-bridges" or self.hook == "prerouting"
        return not was_removed or is_rewritten_by_docker


def needs_accepts(table: ForeignTable, base: BaseChain) -> bool:
    """Whether a chain has a default deny or a reverse-path check, or drops any packets in prerouting.

    Drop rules in prerouting, such as Docker's, expect each address on one interface only. They would drop the
    bridged packets of an isolated network that has the same subnet as a Docker network.
    """
    if base.hook == "prerouting" and any(rule.verdict is Verdict.DROP for rule in table.rules(base.name)):
        return True
    return bool(reverse_path.checks(table, base) or default_deny.find(table, base))


def plans(table: ForeignTable, accepted: AcceptedTraffic | None) -> list[ChainPlan]:
    """A plan for each chain that has or needs tulle's rules. Without ``accepted``, the plans remove them."""
    # ``table.chains`` has all rules, and ``table.rules`` omits tulle's.
    with_our_rules = (chain for chain, rules in table.chains.items() if len(rules) > len(table.rules(chain)))
    hooks = dict.fromkeys(with_our_rules, "")  # the chains to plan, each with its ``ChainPlan.hook``
    wanted: dict[Place, list[ForeignRule]] = {}
    if accepted is not None:
        for base in table.base_chains:
            for place, rule in _accepts(table, base, accepted):
                hooks[place.chain] = base.hook
                wanted.setdefault(place, []).append(rule)
    found = []
    for chain, hook in hooks.items():
        rules = list(table.rules(chain))
        # Insert from the end, so that the earlier positions stay valid.
        for place in sorted((place for place in wanted if place.chain == chain), reverse=True):
            rules[place.position : place.position] = dict.fromkeys(wanted[place])  # without duplicates
        found.append(ChainPlan(table, chain, hook, rules))
    return found


def _accepts(
    table: ForeignTable, base: BaseChain, accepted: AcceptedTraffic
) -> Iterator[tuple[Place, ForeignRule]]:
    """tulle's rules for one base chain, each with its place. Rules for the same place keep this order."""
    # 1. Traffic on tulle's own interfaces: first in the chain.
    first = Place(base.name, first_position(table, base.name))
    if needs_accepts(table, base):
        yield from ((first, rule) for rule in accepted.internal(base.hook, table.family))

    # 2. Exemptions for containers' addresses, to which the host has no plain route: before reverse-path
    # checks, which drop a packet unless there is a route back to its source.
    checks = reverse_path.checks(table, base)
    for source in accepted.sources:
        for place, rules in reverse_path.exemptions(table, checks, source):
            yield from ((place, rule) for rule in rules)

    # 3. Rules that change tulle's packet marks: before the checks that look the route up with the mark. With
    # these marks, the route back to another machine would be the bridge, and the check would fail.
    for place in reverse_path.using_marks(table, checks):
        yield from ((place, rule) for rule in accepted.restored_marks())

    # 4. Traffic of Docker's ``ports``: after DOCKER-USER, before Docker's own chains.
    has_docker_user = first.position > 0  # ``first_position`` is after the jump to DOCKER-USER
    if has_docker_user and (base.hook, table.family) == ("forward", "ip"):
        targets = list(enumerate(rule.target for rule in table.rules(base.name)))[first.position :]
        position = next((index for index, target in targets if target in _DOCKER_PORT_CHAINS), first.position)
        yield from ((Place(base.name, position), rule) for rule in accepted.after_docker_user())

    # 5. Traffic from and to other machines: before each default deny, limited to its scope.
    for deny in default_deny.find(table, base):
        # Move the place back, so that the firewall does not log accepted packets as blocked.
        place = _before_appended(table, deny.place, base.hook, accepted.bridge)
        place = _before_logging(table, place)
        rules = accepted.external(base.hook, table.family, table.chain_name(base.name))
        if accepted.published in rules and not _is_on_main_path(table, base, deny.place):
            rules.remove(accepted.published)  # this deny is meant to restrict published ports
        for scope in _single_valued_scopes(deny.scope):
            yield from ((place, scoped) for rule in rules if (scoped := _within(scope, rule, table.family)))


def _is_on_main_path(table: ForeignTable, base: BaseChain, place: Place) -> bool:
    """Whether the place is in the base chain, or behind one of its unconditional jumps. Administrators
    restrict published ports behind a conditional jump, such as `-A FORWARD -i eth0 -j ALLOWED`.
    """
    jumps = (rule.target for rule in table.rules(base.name) if rule.target and not rule.conditions)
    called = (found.chain for target in jumps for found, _ in table.reachable(target))
    return place.chain == base.name or place.chain in called


def _within(scope: Sequence[Condition], rule: ForeignRule, family: str) -> ForeignRule | None:
    """Limit an accept rule to the scope of a default deny.

    Returns None if the rule contradicts the scope, because `nft` would refuse to load the result.

    In a table for both IP versions, a rule with an IPv4 address needs exactly one condition for IPv4.
    """
    if family == "inet" and any(condition.field is Field.DESTINATION for condition in rule.conditions):
        if any(condition.matches({Field.FAMILY: "ipv4"}) is False for condition in scope):
            return None
        scope = [*(each for each in scope if each.field is not Field.FAMILY), _IPV4]
    return rule._replace(conditions=(*scope, *rule.conditions))


def _before_appended(table: ForeignTable, deny: Place, hook: str, bridge: str) -> Place:
    """Move a place back over the rules that other software has appended after ufw's chains.

        ufw's rules; [2] ufw's chains that log; [1] appended rules; the ``deny``

    An accept rule at the ``deny`` would come after ufw has logged the packet as blocked. This function
    returns [1], and ``_before_logging`` then moves on to [2]. The place stays at ``deny`` if there are no ufw
    chains, or if an appended rule may drop tulle's packets.
    """
    any_packet: Packet = {}
    from_or_to_bridge: list[Packet] = [{Field.INCOMING: bridge}, {Field.OUTGOING: bridge}]
    packets = from_or_to_bridge if hook == "forward" else [any_packet]
    earlier = list(enumerate(table.rules(deny.chain)[: deny.position]))
    for position, rule in reversed(earlier):
        if rule.target.startswith(_UFW_DEFAULT_CHAINS):
            return Place(deny.chain, position + 1)
        if not _only_accepts(table, rule, packets):
            break
    return deny


def _only_accepts(table: ForeignTable, rule: ForeignRule, packets: Sequence[Packet]) -> bool:
    """Whether a rule and the chains that it calls do nothing to these packets but accept or log them."""
    matching = [packet for packet in packets if rule.matches(packet) is not False]
    if matching and rule.verdict is Verdict.JUMP:
        called = (each for each in table.rules(rule.target) if each.verdict is not Verdict.RETURN)
        return all(_only_accepts(table, each, matching) for each in called)
    return not matching or rule.verdict in (Verdict.ACCEPT, Verdict.LOG)


def _before_logging(table: ForeignTable, deny: Place) -> Place:
    """Move a place back over the rules that log a default deny, so that accepted packets are not logged.

    The result is never inside a verdict map.
    """
    rules, position = table.rules(deny.chain), deny.position
    handles = [rule.handle for rule in rules]  # the entries of one verdict map share a handle
    while 0 < position < len(rules) and handles[position - 1] == handles[position]:
        position -= 1
    for rule in reversed(rules[:position]):
        if not _announces_deny(rule):
            break
        position -= 1
    return Place(deny.chain, position)


def _announces_deny(rule: ForeignRule) -> bool:
    """Whether a rule just before a default deny only counts or logs it, or rejects some of its packets."""
    if rule.verdict is Verdict.DROP:
        # Only conditions that select neither clients nor services, such as a rate limit.
        return set(rule.conditions) == {UNSELECTIVE}
    return rule.verdict is Verdict.LOG or rule.target.startswith(_UFW_DEFAULT_CHAINS)


def _single_valued_scopes(scope: Sequence[Condition]) -> Iterator[tuple[Condition, ...]]:
    """Split the scope of a default deny into the conditions of one or more rules, because each condition in
    tulle's rules has a single value.

    ``iif {a, b}`` becomes two rules, and ``iif != {a, b}`` one rule with two conditions. The scope must be
    kept exactly: a wider accept rule would override the explicit rules that follow the deny.
    """
    choices: list[list[Condition]] = []  # each resulting rule takes one condition from each of these lists
    for condition in dict.fromkeys(scope):
        singles = [condition._replace(values=(value,)) for value in condition.values]
        if condition.field is Field.PROTOCOL:  # one rule for TCP and one for UDP, if the condition matches
            names = (name for name in PROTOCOLS if condition.matches({Field.PROTOCOL: name}))
            choices.append([Condition(Field.PROTOCOL, (name,)) for name in names])
        elif condition.negated:
            choices += ([single] for single in singles)
        else:
            choices.append(singles)
    return itertools.product(*choices)
