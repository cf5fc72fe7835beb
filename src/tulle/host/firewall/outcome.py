"""Finds the traffic that enters this host's IP stack and never leaves it, whatever rule drops it.

It only reads the counters of ``checkpoints``. One packet that passes shows that a firewall selects what it
drops, as for scans and bans. If none passes, the administrator may still intend that, so it is a note. It is
a warning only for losses that no policy has a reason for.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from tulle.host.firewall.checkpoints import PASSAGES, REPLIES_ARRIVE, REQUESTS_ARRIVE, Passage
from tulle.host.firewall.foreign_rules import FAMILIES_OF, BaseChain, ForeignTable, Verdict
from tulle.host.firewall.marks import MASK
from tulle.problems import Code, Problem

MIN_LOST = 3
"""Packets. Fewer may have been between two counters while these were read."""
LOSS_LIFETIME = 600.0
"""Seconds for which a loss is reported after its last packet."""
PROOF_LIFETIME = 3600.0
"""Seconds for which a packet that has passed shows that the unchanged rules let others pass."""

Counts = Mapping[str, int]


class Loss(NamedTuple):
    passage: Passage
    packets: int


def losses_between(before: Counts, after: Counts) -> list[Loss]:
    """Where packets have entered and none has left."""
    added = Counter(after) - Counter(before)
    return [
        Loss(each, added[each.entered]) for each in PASSAGES if added[each.entered] and not added[each.left]
    ]


class Outcome:
    """The losses since the other firewalls last changed."""

    def __init__(self) -> None:
        self._counts: Counts = {}
        self._rules: object = None
        self._passed_at: dict[Passage, float] = {}
        self._lost: dict[Passage, tuple[int, float]] = {}
        """The number of packets, and the time of the last."""

    def counters_reset(self) -> None:
        self._counts = {}

    def record(self, counts: Counts, rules: object, now: float) -> None:
        """``rules`` stands for the rules of the other firewalls."""
        before, self._counts = self._counts, counts
        if rules != self._rules or Counter(before) - Counter(counts):  # or a saved ruleset was loaded
            self._rules, self._passed_at, self._lost = rules, {}, {}
            return
        for passage in PASSAGES:
            if counts.get(passage.left, 0) > before.get(passage.left, 0):
                self._passed_at[passage] = now
        for passage, packets in losses_between(before, counts):
            earlier, _ = self._lost.get(passage, (0, now))
            self._lost[passage] = earlier + packets, now
        self._lost = {
            passage: (packets, last)
            for passage, (packets, last) in self._lost.items()
            if now - last < LOSS_LIFETIME and now - self._passed_at.get(passage, -math.inf) > PROOF_LIFETIME
        }

    def losses(self) -> list[Loss]:
        """Both counters for a mark are in one chain, so one packet is enough there."""
        found = (Loss(passage, packets) for passage, (packets, _) in self._lost.items())
        return [loss for loss in found if loss.packets >= MIN_LOST or loss.passage.needs_mark]


def describe(
    passage: Passage, tables: Sequence[ForeignTable], bridge: str, reverse_path_rule: str
) -> Problem:
    """``reverse_path_rule``: the name of such a rule that tulle could not exempt its packets from."""
    hooks = f"the {' or '.join(passage.hooks)} hook"
    packets = f"{passage.packets} over IPv6" if passage.version == 6 else passage.packets
    if passage.needs_mark:
        chains = _chains(tables, passage, Verdict.NONE)
        facts = f"all {packets} fail, because a firewall rule at {hooks} changes their mark"
        return Problem(
            Code.PACKETS_LOST, facts, f"let the rules in {chains} keep the bits {MASK:#x} of marks"
        )
    if not passage.hooks:
        facts = f"this host's routing has dropped all recent {packets}"
        remedy = "unless you intend that, check `ip rule list`, rp_filter, and the rules that change marks"
        return Problem(Code.PACKETS_FILTERED, facts, remedy)
    facts = f"this host's firewall has dropped all recent {packets}, at {hooks}"
    is_reply = passage in (each.over(passage.version) for each in REPLIES_ARRIVE)
    if reverse_path_rule and (is_reply or passage == REQUESTS_ARRIVE.over(passage.version)):
        remedy = f"exempt the interface {bridge} from the reverse-path check, {reverse_path_rule}"
        return Problem(Code.PACKETS_LOST, facts, remedy)
    remedy = f"accept them in {_chains(tables, passage, Verdict.DROP)}"
    if is_reply:  # the firewall has accepted the requests
        return Problem(Code.PACKETS_LOST, facts, remedy)
    if "output" in passage.hooks:
        remedy += ", by their destination: output chains see the uplink as their interface"
    return Problem(Code.PACKETS_FILTERED, facts, f"unless you intend that, {remedy}")


def _chains(tables: Iterable[ForeignTable], passage: Passage, verdict: Verdict) -> str:
    """The chains of a passage that have this verdict."""
    families = FAMILIES_OF[f"ipv{passage.version}"]

    def has_verdict(table: ForeignTable, base: BaseChain) -> bool:
        by_policy = base.has_drop_policy and verdict is Verdict.DROP
        return by_policy or any(rule.verdict is verdict for _, rule in table.reachable(base.name))

    names = [
        table.chain_name(base.name)
        for table in tables
        for base in table.base_chains
        if table.family in families and base.hook in passage.hooks and has_verdict(table, base)
    ]
    return " or ".join(names) or "that hook's chains (`nft list ruleset`)"
