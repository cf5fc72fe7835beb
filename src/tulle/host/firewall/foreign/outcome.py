"""Detects kinds of tulle's traffic that another firewall drops completely, for `tulle status`.

``checkpoints`` counts each kind of packet (a ``StackPath``) where it enters the other firewalls' hooks, and
where it leaves them. This module compares these counts, without I/O. If even one packet passes, nothing is
reported: the firewall then drops selectively, as for scans and bans. If none passes, the administrator may
still intend that, so `status` shows a note (``PACKETS_FILTERED``). It warns (``PACKETS_LOST``) only of losses
that no policy has a reason for, such as the replies to accepted requests.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from tulle.host.firewall.foreign.checkpoints import STACK_PATHS, StackPath
from tulle.host.firewall.foreign.foreign_rules import FAMILIES_OF, BaseChain, ForeignTable, Verdict
from tulle.host.firewall.marks import MASK
from tulle.problems import Code, Problem

MIN_LOST = 3
"""How many lost packets a report needs. Fewer may just have been in flight between the two counters."""
LOSS_LIFETIME = 600.0
"""Seconds for which a loss is reported after its last packet."""
PROOF_LIFETIME = 3600.0
"""Seconds for which no loss is reported after a packet has passed, unless the rules change."""
BUSY_RATE = 1000
"""Packets per second from which counting pauses. Below it, counting costs less than a thousandth of a CPU."""
MIN_COUNTING = 30.0
"""Seconds for which even a busy host counts: enough to repeat what failed, and run `status` again."""

Counts = Mapping[str, int]
"""The packets of each counter, by its name. A ``StackPath`` has three such names: ``entered``, ``left``, and
``unmarked`` for the packets that have lost tulle's mark."""


class Loss(NamedTuple):
    """Packets that entered a path while none left it.

    ``is_unmarked``: a firewall has changed the marks of these packets, instead of dropping them.
    """

    path: StackPath
    packets: int
    is_unmarked: bool = False


class _Total(NamedTuple):
    loss: Loss  # the sum of one path's losses
    last_at: float  # the time of the latest loss


def losses_between(before: Counts, after: Counts) -> list[Loss]:
    """Where packets have entered and none has left."""
    added = Counter(after) - Counter(before)
    return [
        Loss(path, added[path.entered], bool(added[path.unmarked]))
        for path in STACK_PATHS
        if added[path.entered] and not added[path.left]
    ]


class Outcome:
    """Keeps the losses since the other firewalls last changed, and decides whether counting must go on."""

    def __init__(self) -> None:
        self.is_counting = True
        self._earliest_pause = -math.inf
        # The arguments of the last ``record``
        self._counts: Counts = {}
        self._read_at, self._all_packets = -math.inf, 0
        self._rules: object = None
        # The evidence under these rules
        self._passed_at: dict[StackPath, float] = {}
        """When a packet last left each path."""
        self._lost: dict[StackPath, _Total] = {}

    def resume(self, now: float) -> None:
        """Count again, for at least ``MIN_COUNTING``."""
        self.is_counting, self._earliest_pause = True, now + MIN_COUNTING

    def counters_reset(self) -> None:
        self._counts = {}

    def record(self, counts: Counts, rules: object, now: float, all_packets: int = 0) -> None:
        """Process a new reading of the counters. ``rules`` is any value that changes with the other
        firewalls' rules. ``all_packets``: how many packets the host's IP stack has handled so far.
        """
        before, self._counts = self._counts, counts
        new_packets, seconds = all_packets - self._all_packets, max(now - self._read_at, 1)
        is_busy = new_packets >= BUSY_RATE * seconds
        self._read_at, self._all_packets = now, all_packets
        if rules != self._rules:  # earlier evidence says nothing about the new rules
            self._rules, self._passed_at, self._lost = rules, {}, {}
            self.resume(now)
            return
        decreased = Counter(before) - Counter(counts)  # this subtraction keeps only positive differences
        if decreased:  # a counter is gone, or a ruleset was loaded
            return
        self._add(before, counts, now)
        self._lost = {path: total for path, total in self._lost.items() if self._is_current(total, now)}
        if is_busy and not self._lost and now >= self._earliest_pause:
            self.is_counting = False

    def _add(self, before: Counts, counts: Counts, now: float) -> None:
        """Note which paths have passed packets between two readings, and which have lost them."""
        added = Counter(counts) - Counter(before)
        self._passed_at |= {path: now for path in STACK_PATHS if added[path.left]}
        for loss in losses_between(before, counts):
            earlier = self._lost[loss.path].loss.packets if loss.path in self._lost else 0
            self._lost[loss.path] = _Total(loss._replace(packets=earlier + loss.packets), last_at=now)

    def _is_current(self, total: _Total, now: float) -> bool:
        """Whether a loss is recent, and no packet has recently proved that its path works."""
        passed_at = self._passed_at.get(total.loss.path, -math.inf)
        return now - total.last_at < LOSS_LIFETIME and now - passed_at > PROOF_LIFETIME

    def losses(self) -> list[Loss]:
        return [loss for loss, _ in self._lost.values() if loss.packets >= MIN_LOST]


def describe(loss: Loss, tables: Sequence[ForeignTable], bridge: str, reverse_path_rule: str) -> Problem:
    """The problem for a loss in this path, with the chains that may cause it.

    ``reverse_path_rule``: the name of another firewall's reverse-path check from which tulle could not exempt
    its packets; "" if there is none.
    """
    path = loss.path
    packets = f"{path.packets} over IPv6" if path.version == 6 else path.packets
    if loss.is_unmarked:
        facts = f"all {packets} fail, because a firewall rule changes their mark"
        from_prerouting = path._replace(hooks=("prerouting", *path.hooks))
        chains = _chains(tables, from_prerouting, Verdict.NONE)  # a rule that sets a mark has no verdict
        return Problem(
            Code.PACKETS_LOST, facts, f"let the rules in {chains} keep the bits {MASK:#x} of marks"
        )
    *earlier, last = path.hooks
    facts = f"this host has dropped all recent {packets}, at the {', '.join(earlier)} or {last} hook"
    if reverse_path_rule and path.from_container:
        remedy = f"exempt the interface {bridge} from the reverse-path check, {reverse_path_rule}"
        return Problem(Code.PACKETS_LOST, facts, remedy)
    remedy = f"accept them in {_chains(tables, path, Verdict.DROP)}"
    if "output" in path.hooks:
        remedy += ", by their destination: output chains see the uplink as their interface"
    elif "prerouting" in path.hooks:  # the path includes the routing decision
        remedy += ", or else check `ip rule list`, rp_filter, and the rules that change marks"
    if path.is_reply:
        return Problem(Code.PACKETS_LOST, facts, remedy)
    return Problem(Code.PACKETS_FILTERED, facts, f"unless you intend that, {remedy}")


def _chains(tables: Iterable[ForeignTable], path: StackPath, verdict: Verdict) -> str:
    """The names of the base chains at a path's hooks that can reach this verdict, for a message."""
    families = FAMILIES_OF[f"ipv{path.version}"]

    def has_verdict(table: ForeignTable, base: BaseChain) -> bool:
        by_policy = base.has_drop_policy and verdict is Verdict.DROP
        return by_policy or any(rule.verdict is verdict for _, rule in table.reachable(base.name))

    names = [
        table.chain_name(base.name)
        for hook in dict.fromkeys(path.hooks)
        for table in tables
        for base in table.base_chains
        if table.family in families and base.hook == hook and has_verdict(table, base)
    ]
    return " or ".join(names) or "these hooks' chains (`nft list ruleset`)"
