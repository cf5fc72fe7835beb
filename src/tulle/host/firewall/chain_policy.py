"""Decides whether another firewall's chain needs tulle's accept rules, and where they go.

They come first, but after a jump to DOCKER-USER, where Docker users have their own rules. The rules for
external clients of published ports and for pods come last instead, just before the chain's default deny, so
that the administrator's explicit rules take precedence.

The backends, ``foreign_chains`` for nftables and ``legacy_iptables``, only parse rules and apply changes.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, Protocol

from tulle.host.firewall.accepted_traffic import LAST, PODS
from tulle.host.firewall.default_verdict import Bridged, Step, drops_the_rest

_USER_CHAIN = "DOCKER-USER"
_DOCKER_CHAINS = _USER_CHAIN, "DOCKER", "DOCKER-FORWARD", "DOCKER-ISOLATION-STAGE-1"
"""While Docker starts, FORWARD jumps to only some of them."""
_UFW_DEFAULT_CHAINS = ("ufw-after-", "ufw6-after-")
"""Prefixes of the chains with which ufw logs what its rules have not accepted."""


class ParsedRule(Protocol):
    """What a backend reports about a rule."""

    @property
    def target(self) -> str:
        """The chain that it jumps to. For other rules it is empty, or an iptables target."""

    @property
    def logs(self) -> bool:
        """Whether it only logs packets."""

    @property
    def drops(self) -> bool:
        """Whether it drops or rejects the packets that it matches."""

    def step(self, hook: str, bridged: Bridged | None) -> Step | None:
        """What it does in a chain with this hook; None if it has specific conditions or decides nothing.

        ``bridged``: what it does with these packets.
        """


class BaseChain(NamedTuple):
    """A chain with a netfilter hook. ``read`` returns the rules of another chain of its table."""

    hook: str
    has_drop_policy: bool
    rules: Sequence[ParsedRule]
    read: Callable[[str], Sequence[ParsedRule]]

    def needs_accepts(self) -> bool:
        """Whether it drops all packets that no rule accepts, or, in prerouting, any packets.

        Drop rules in prerouting expect each address on one interface only, but an isolated network can have
        the subnet of a Docker network.
        """
        if self.hook == "prerouting" and any(rule.drops for rule in self.rules):
            return True
        return self.has_drop_policy or self._drops_the_rest(self.rules)

    def blocks(self, bridged: Bridged) -> bool:
        """Whether a rule before tulle's rules drops all packets between containers."""
        earlier = self.rules[: first_position(self.rules)]
        return self.hook == "forward" and self._drops_the_rest(earlier, bridged)

    def default_deny(self) -> ParsedRule | None:
        """The first rule of the default deny; None if there is only the policy."""
        for rule in self.rules:
            if rule.target.startswith(_UFW_DEFAULT_CHAINS) or self._drops_the_rest([rule]):
                return rule
        return None

    def _drops_the_rest(self, rules: Sequence[ParsedRule], bridged: Bridged | None = None) -> bool:
        def steps(chain: Sequence[ParsedRule]) -> Iterator[Step]:
            return (step for rule in chain if (step := rule.step(self.hook, bridged)) is not None)

        return drops_the_rest(steps(rules), lambda name: steps(self.read(name)))


def comes_last(comment: str) -> bool:
    """Whether the accept rule with this comment belongs at ``last_position``."""
    return comment.startswith((LAST, PODS))


def first_position(rules: Sequence[ParsedRule]) -> int:
    """The index after the last jump to DOCKER-USER, or 0."""
    return max((number for number, rule in enumerate(rules, 1) if rule.target == _USER_CHAIN), default=0)


def last_position(rules: Sequence[ParsedRule], default_deny: ParsedRule | None) -> int:
    """The index of the default deny, or of the rules that log it."""
    position = rules.index(default_deny) if default_deny in rules else len(rules)
    while position and rules[position - 1].logs:
        position -= 1
    return max(position, first_position(rules))


def is_used_by_docker(rules: Sequence[ParsedRule]) -> bool:
    """Before version 28, Docker inserts the rules of each new bridge before tulle's rules in such a chain."""
    return any(rule.target in _DOCKER_CHAINS for rule in rules)
