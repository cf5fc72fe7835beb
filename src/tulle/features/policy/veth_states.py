"""What the policy enforcer knows about each host-side veth."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator

import msgspec

from tulle.features.policy.effective_rules import RulesProblem
from tulle.names.projects import Project
from tulle.resources.policy import ALLOW_ALL, NoPolicy, Rules


class VethState(msgspec.Struct):
    """The state of one veth. Times are monotonic. Only ``VethStates.set_rules`` changes ``rules``."""

    first_seen: float | None = None  # its endpoint's first event; None: a previous daemon connected it
    is_handled: bool = False  # whether this daemon has applied rules, and not only a previous daemon
    rules: Rules | NoPolicy = ALLOW_ALL  # as last applied. ``ALLOW_ALL`` is the only ``NoPolicy``
    project: Project | None = None  # for which the names in ``rules`` were resolved
    retry_at: float | None = None  # after an error, or while names are incomplete
    problem: RulesProblem | None = None


class VethStates:
    """The states by veth. An index by sender finds the veths whose rules a changed DNS record affects.

    A sender is what a rule allows to connect (``who``), such as a DNS name or an address. ``short`` removes
    the domain from a sender's name, which gives the spelling that the index uses.
    """

    def __init__(self, short: Callable[[str], str]) -> None:
        self._short = short
        self._states: dict[str, VethState] = {}
        self.with_rules: dict[str, VethState] = {}
        """The veths that have rules. Callers must not change it."""
        self._by_sender = defaultdict[str, set[str]](set)

    def __iter__(self) -> Iterator[tuple[str, VethState]]:
        return iter(self._states.items())

    def get(self, veth: str) -> VethState:
        """The state to read; the defaults for an unknown veth."""
        return self._states.get(veth) or VethState()

    def edit(self, veth: str) -> VethState:
        """The state to change. It is kept until ``remove``."""
        return self._states.setdefault(veth, VethState())

    def remove(self, veth: str) -> None:
        self.set_rules(veth, ALLOW_ALL)
        del self._states[veth]

    def set_rules(self, veth: str, rules: Rules | NoPolicy) -> None:
        state = self.edit(veth)
        if state.rules == rules:
            return
        self.with_rules.pop(veth, None)
        for sender in self._senders_in(state.rules):
            self._by_sender[sender].discard(veth)
            if not self._by_sender[sender]:
                del self._by_sender[sender]
        state.rules = rules
        if rules is not ALLOW_ALL:
            self.with_rules[veth] = state
        for sender in self._senders_in(rules):
            self._by_sender[sender].add(veth)

    def with_senders(self, senders: Iterable[str]) -> set[str]:
        """The veths whose rules have one of these senders."""
        return {veth for sender in senders for veth in self._by_sender.get(sender, ())}

    def _senders_in(self, rules: Rules | NoPolicy) -> set[str]:
        """The senders of these rules. Addresses are included, as a rule for a VPN client's address follows
        that client's DNS record."""
        return set() if rules is ALLOW_ALL else {self._short(rule.who) for rule in rules}
