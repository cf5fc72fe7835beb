"""Lets the host's own packets leave a base chain after a few comparisons, instead of passing all its rules.

For example, if each rule of ``input`` is for port 53 or for packets from the bridge, the rules move to the
chain ``input_rules``, and ``input`` only sends these two kinds of packets there. These *selectors* are
derived from the rules: every rule that has an effect requires one of them. So no packet can skip a drop, and
a new rule without a selector only costs the chain its early exit.

Other packets reach the end of the base chain. That is cheaper than a rule that accepts them, and needs no
"!=" on ports. When nft 1.0.6 loads a saved ruleset, it merges two such comparisons, and changes their
meaning.
"""

from collections.abc import Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from itertools import takewhile

from tulle.host.nftables.expressions import ACCEPT, RETURN, Expression, field, goto, match
from tulle.host.nftables.nft import Rule

SUFFIX = "_rules"
_MAX_PORT_GAP = 32
"""Ports that are closer share one range, because a lookup in a set takes as long as about ten comparisons."""
_ENDS = {"dport": "to", "sport": "from"}


def with_early_exits(
    rules: Iterable[Rule], chains: Iterable[str], selectors: Mapping[str, Expression]
) -> list[Rule]:
    """Move each of these base chains' rules behind its selectors, where that saves comparisons.

    ``selectors``: conditions that other traffic rarely meets, by the comment for their rule. Ports are
    always used as such.
    """
    result = list(rules)  # each is (chain, comment, expressions)
    for chain in chains:
        effective = [rule for rule in result if rule[0] == chain and _has_effect(rule)]
        needed = _covering(effective, selectors)
        if 0 < len(needed) < len(effective):
            called = chain + SUFFIX
            result = [(called, *rule[1:]) if rule[0] == chain else rule for rule in result]
            result += [(chain, comment, [selector, goto(called)]) for comment, selector in needed.items()]
    return result


def _covering(rules: Iterable[Rule], selectors: Mapping[str, Expression]) -> dict[str, Expression]:
    """The selectors that together cover all these rules; empty if a rule has no selector."""
    # Each rule's choices, as the sets of names or ports that would cover it. Rules with few choices decide.
    choices = sorted((_choices(_conditions(rule), selectors) for rule in rules), key=len)
    if not all(choices):
        return {}
    used: set[str | tuple[str, int]] = set()
    for options in choices:
        if not any(option <= used for option in options):
            used |= options[0]
    needed = {name: selector for name, selector in selectors.items() if name in used}
    for end, word in _ENDS.items():
        ports = sorted(each[1] for each in used if isinstance(each, tuple) and each[0] == end)
        for first, last in _ranges(ports):
            if first == last:
                needed[f"{word} port {first}"] = match(field("th", end), first)
            else:
                needed[f"{word} ports {first}-{last}"] = match(field("th", end), {"range": [first, last]})
    return needed


def _choices(
    conditions: Sequence[Expression], selectors: Mapping[str, Expression]
) -> list[set[str | tuple[str, int]]]:
    found: list[set[str | tuple[str, int]]] = [
        {name} for name, selector in selectors.items() if any(_implies(each, selector) for each in conditions)
    ]
    return found + [{(end, port) for port in ports} for end in _ENDS if (ports := _ports(conditions, end))]


def _ranges(ports: Iterable[int]) -> list[tuple[int, int]]:
    ranges: list[tuple[int, int]] = []
    for port in ports:
        is_near = ranges and port - ranges[-1][1] <= _MAX_PORT_GAP
        ranges.append((ranges.pop()[0] if is_near else port, port))
    return ranges


def _implies(condition: Expression, selector: Expression) -> bool:
    """Whether every packet that meets the condition meets the selector."""
    match condition["match"], selector["match"]:
        case {"op": "==", "left": left, "right": str(name)}, {"op": "==", "right": str(start)} as wide:
            return left == wide["left"] and fnmatchcase(name, start)  # "tulle-wg" implies "tull*"
        case {"op": "==", "left": left, "right": int(value)}, {"op": "!=", "left": wide_left, "right": 0}:
            (where, _), (wide_where, mask) = _masked(left), _masked(wide_left)
            return where == wide_where and bool(value & mask)  # "mark & 7 == 5" implies "mark & 12 != 0"
    return condition == selector


def _masked(left: Expression) -> tuple[Expression, int]:
    where, mask = left.get("&", (left, -1))
    return where, mask


def _conditions(rule: Rule) -> list[Expression]:
    """The conditions before a rule's first action. Later conditions do not prevent that action."""
    return list(takewhile(lambda expression: "match" in expression, rule[2]))


def _has_effect(rule: Rule) -> bool:
    """False for a rule that only accepts or returns: a packet that skips the chain is accepted too."""
    return rule[2][len(_conditions(rule)) :] not in ([ACCEPT], [RETURN])


def _ports(conditions: Iterable[Expression], end: str) -> Sequence[int]:
    """The ports to which these conditions limit a rule; empty if they do not list any."""
    fields = [field(protocol, end) for protocol in ("th", "tcp", "udp")]
    for condition in conditions:
        match condition["match"]:
            case {"op": "==", "left": left, "right": int(port)} if left in fields:
                return [port]
            case {"op": "==", "left": left, "right": {"set": list(ports)}} if left in fields:
                return ports
    return []
