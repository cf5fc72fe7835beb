"""What the policy enforcer knows about each host-side veth."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator

import msgspec

from tulle.features.policy.effective_rules import RulesProblem
from tulle.names.projects import Project
from tulle.resources.policy import ALLOW_ALL, NoPolicy, Rules


class VethState(msgspec.Struct):
    """Times are monotonic. Only ``VethStates.set_rules`` changes ``rules``."""

    first_seen: float | None = None
    is_handled: bool = False  # by this daemon. Otherwise the kernel may have a previous daemon's rules
    rules: Rules | NoPolicy = ALLOW_ALL  # as last applied
    project: Project | None = None  # for which the names in ``rules`` were resolved
    retry_at: float | None = None  # after an error, or while names are incomplete
    problem: RulesProblem | None = None


class VethStates:
    """The states by veth, with indexes, so that a changed name costs only the veths whose rules have it.

    ``short`` returns the form of a rule's sender in which changes are reported.
    """

    def __init__(self, short: Callable[[str], str]) -> None:
        self._short = short
        self._states: dict[str, VethState] = {}
        self.ruled: dict[str, VethState] = {}
        """The veths that do not allow all. Read only."""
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
        self.ruled.pop(veth, None)
        for sender in self._senders_in(state.rules):
            self._by_sender[sender].discard(veth)
            if not self._by_sender[sender]:
                del self._by_sender[sender]
        state.rules = rules
        if rules is not ALLOW_ALL:
            self.ruled[veth] = state
        for sender in self._senders_in(rules):
            self._by_sender[sender].add(veth)

    def with_senders(self, senders: Iterable[str]) -> set[str]:
        """The veths whose rules have one of these senders."""
        return {veth for sender in senders for veth in self._by_sender.get(sender, ())}

    def _senders_in(self, rules: Rules | NoPolicy) -> set[str]:
        """Addresses are included: an address can be assigned to a VPN client."""
        return set() if rules is ALLOW_ALL else {self._short(rule.who) for rule in rules}
