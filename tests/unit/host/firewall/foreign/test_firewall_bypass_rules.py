"""Conntrack rules in the family ``bridge``, which the local bypass cannot satisfy."""

import pytest

from tulle.host.firewall.foreign.blocked_traffic import Obstacles
from tulle.host.firewall.foreign.foreign_rules import (
    BaseChain,
    Condition,
    Field,
    ForeignRule,
    ForeignTable,
    Verdict,
)

INVALID = Condition(Field.STATE, ("invalid",))


@pytest.mark.parametrize(
    ("family", "conditions", "is_reported"),
    [
        ("bridge", [INVALID], True),
        ("bridge", [INVALID, Condition(Field.INCOMING_BRIDGE, ("vmbr0",))], False),
        ("bridge", [INVALID, Condition(Field.INCOMING_BRIDGE, ("tulle",), negated=True)], False),
        ("bridge", [Condition(Field.STATE, ("new",))], False),
        ("inet", [INVALID], False),
    ],
)
def test_a_drop_of_invalid_segments_on_tulles_bridge(
    family: str, conditions: list[Condition], is_reported: bool
) -> None:
    rules = {"forward": [ForeignRule(tuple(conditions), Verdict.DROP, handle="4")]}
    table = ForeignTable(family, "filter", [BaseChain("forward", "forward", False)], rules)
    problems = Obstacles([table]).for_bypass("tulle")
    assert len(problems) == is_reported
    assert all("handle 4" in text and "--no-bypass" in text for text in map(str, problems))
