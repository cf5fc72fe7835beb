"""Tells another firewall's default deny from the administrator's explicit rules.

The difference matters because tulle puts its accept rules before a default deny, but lets explicit rules take
precedence.

A rule is *broad* if it matches all new TCP or UDP connections on some interface, and so selects no address,
port or other detail. A *default deny* is a chain's drop policy, or a broad drop rule. That rule is either in
the base chain, or in a chain that broad rules call, such as a firewalld zone. All other drops are *explicit*.

A default deny is *partial* if it applies only to some interfaces, protocols or IP versions. That is common in
input chains. In other chains, a drop for one interface is explicit instead: it is a VPN's kill switch, or
isolates a bridge.

Examples for an input chain:

    tcp dport 22 accept; policy drop           the end of the chain is a default deny
    ip saddr 192.0.2.1 drop; iif eth0 reject   the drop is explicit; the reject is a partial default deny
    jump f, with f: ip saddr @ok return; drop  f is an allowlist, so its drop is explicit
    goto f, with f: return; policy drop        the return meets the policy, so it is a default deny
    jump LOGDROP, with LOGDROP: log; drop      the jump is the default deny; explicit rules may share LOGDROP
"""

from collections.abc import Iterator
from enum import Enum, auto
from typing import NamedTuple

from tulle.host.firewall.foreign.foreign_rules import (
    BaseChain,
    Condition,
    Field,
    ForeignRule,
    ForeignTable,
    Place,
    Verdict,
)

USER_CHAIN = "DOCKER-USER"
_EXPLICIT_CHAINS = "DOCKER", "KUBE-", "cali-", "ufw-user-", "ufw6-user-"
"""Prefixes of chains that have only explicit rules, or whose owners tolerate no other rules there."""
_ANONYMOUS_CHAINS = "__chain"
"""The prefix of the chains that nft creates for `jump { ... }`. The kernel refuses further rules there."""
_INTERFACES = Field.INCOMING, Field.OUTGOING
_NOT_LOOPBACK = [Condition(field, ("lo",), negated=True) for field in _INTERFACES]
PROTOCOLS = "tcp", "udp"
_NEW_CONNECTION = {Field.STATE: "new", Field.TCP_FLAGS: "syn"}


class DefaultDeny(NamedTuple):
    """One default deny. ``place``: its chain and position; for a drop policy, the end of the chain.

    ``scope``: the rule's own conditions for interfaces, protocols and IP versions. ``is_partial``: the rule,
    or a jump to it, has such conditions, so it drops only a part of the remaining traffic.
    """

    place: Place
    scope: tuple[Condition, ...] = ()
    is_partial: bool = False


def first_position(table: ForeignTable, chain: str) -> int:
    """The earliest position for tulle's rules in a chain: after its last jump to DOCKER-USER, or else 0."""
    jumps = (number for number, rule in enumerate(table.rules(chain), 1) if rule.target == USER_CHAIN)
    return max(jumps, default=0)


def is_editable(chain: str) -> bool:
    """Whether tulle may add rules to a chain."""
    return not chain.startswith((*_EXPLICIT_CHAINS, _ANONYMOUS_CHAINS))


def find(table: ForeignTable, base: BaseChain) -> list[DefaultDeny]:
    """The default denies that packets can reach from this chain."""
    if base.hook == "postrouting":  # all its rules are explicit
        return []
    search = _Search(table, base.hook)
    search.visit(base.name, is_partial=False, return_drops=base.has_drop_policy)
    if base.hook != "input" and all(deny.is_partial for deny in search.found):
        return []  # some traffic passes all these drops, so they are explicit rules
    return search.found


class _Flow(Enum):
    """Where the packets that match a rule can go next."""

    NEXT_RULE = auto()
    CALLER = auto()  # they return from the rule's chain
    NOWHERE = auto()  # they are accepted or dropped


class _Search:
    """A walk from one base chain through the chains that it calls, which collects the default denies."""

    def __init__(self, table: ForeignTable, hook: str) -> None:
        self._table, self._hook = table, hook
        self.found: list[DefaultDeny] = []

    def visit(self, chain: str, is_partial: bool, return_drops: bool) -> bool:
        """Collect the default denies of a chain. Returns whether packets can return from it.

        ``is_partial``: a jump on the path here had conditions. ``return_drops``: packets that return from
        this chain meet the drop policy, so a return is a default deny too.
        """
        rules = self._table.rules(chain)
        can_return = False
        is_allowlist = False  # after `-s TRUSTED -j RETURN`, a drop means "all other sources": it is explicit
        for position in range(first_position(self._table, chain), len(rules)):
            rule = rules[position]
            if rule.verdict in (Verdict.LOG, Verdict.NONE) or rule.target.startswith(_EXPLICIT_CHAINS):
                continue
            if not _is_broad(rule):  # an explicit rule
                if rule.verdict is Verdict.RETURN and not return_drops:  # it exempts packets from later drops
                    can_return = is_allowlist = True
                continue
            deny = _as_deny(rule, Place(chain, position), is_partial)
            returns_to_drop_policy = rule.verdict is Verdict.RETURN and return_drops
            if self._denies(rule) or returns_to_drop_policy:
                flow = _Flow.NOWHERE
                if not is_allowlist and self._is_default(deny):
                    self.found.append(deny)
            else:
                flow = self._follow(rule, deny.is_partial, return_drops)
            if flow is _Flow.CALLER:
                can_return = True
            if flow is not _Flow.NEXT_RULE and not rule.conditions:  # no packet reaches the later rules
                return can_return
        if return_drops:  # packets reach the end of the chain, and then meet the policy
            self.found.append(DefaultDeny(Place(chain, len(rules)), is_partial=is_partial))
        return True

    def _follow(self, rule: ForeignRule, is_partial: bool, return_drops: bool) -> _Flow:
        """Follow a broad rule that does not deny, and visit the chain that it calls."""
        if rule.target.startswith(_ANONYMOUS_CHAINS):  # not visited: tulle cannot add rules there
            return _Flow.NEXT_RULE
        if rule.verdict is Verdict.JUMP:
            comes_back = self.visit(rule.target, is_partial, return_drops=False)
            return _Flow.NEXT_RULE if comes_back else _Flow.NOWHERE
        if rule.verdict is Verdict.GOTO:  # a return from the target is a return from this chain
            returns = self.visit(rule.target, is_partial, return_drops)
            return _Flow.CALLER if returns else _Flow.NOWHERE
        return _Flow.CALLER if rule.verdict is Verdict.RETURN else _Flow.NOWHERE

    def _is_default(self, deny: DefaultDeny) -> bool:
        """Whether a broad drop is a default deny. Outside of input chains, a drop with a ``scope`` qualifies
        only in a final series of drops, such as "reset TCP, reject the rest".
        """
        if self._hook == "input" or not deny.scope:
            return True
        from_here_on = self._table.rules(deny.place.chain)[deny.place.position :]
        has_interface = any(condition.field in _INTERFACES for condition in deny.scope)
        if has_interface:  # a VPN's kill switch, or the isolation of a bridge
            return False
        ends_unconditionally = not from_here_on[-1].conditions
        return all(map(self._denies, from_here_on)) and ends_unconditionally

    def _denies(self, rule: ForeignRule) -> bool:
        """Whether a rule drops, or calls a chain like LOGDROP, which drops every packet."""
        if not rule.target:
            return rule.verdict is Verdict.DROP
        called = [each for _, each in self._table.reachable(rule.target)]  # also the rules of nested chains
        if any(each.verdict in (Verdict.ACCEPT, Verdict.RETURN) for each in called):
            return False
        has_explicit_rule = any(each.verdict is not Verdict.LOG and not _is_broad(each) for each in called)
        # A chain with explicit rules that only broad rules call is like a firewalld zone. The default deny is
        # then inside that chain, where ``visit`` finds it, and is not the jump.
        if has_explicit_rule and all(map(_is_broad, self._jumps_to(rule.target))):
            return False
        # No packet is accepted or returns early, so an unconditional drop gets all that are left.
        return any(not each.conditions and self._denies(each) for each in self._table.rules(rule.target))

    def _jumps_to(self, chain: str) -> Iterator[ForeignRule]:
        return (rule for rules in self._table.chains.values() for rule in rules if rule.target == chain)


def _as_deny(rule: ForeignRule, place: Place, is_partial: bool) -> DefaultDeny:
    """The default deny that a broad rule would be.

    The conditions "new connection" and "not loopback" do not narrow it, so they are left out of its scope.
    """
    scope = tuple(
        each for each in rule.conditions if each.field not in _NEW_CONNECTION and each not in _NOT_LOOPBACK
    )
    return DefaultDeny(place, scope, is_partial or bool(scope))


def _is_broad(rule: ForeignRule) -> bool:
    """Whether a rule matches all new TCP or UDP connections on some interface."""
    return all(
        condition.field in (*_INTERFACES, Field.FAMILY)
        or any(condition.matches({**_NEW_CONNECTION, Field.PROTOCOL: name}) for name in PROTOCOLS)
        for condition in rule.conditions
    )
