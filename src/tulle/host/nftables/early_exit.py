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
from itertools import groupby, takewhile

from tulle.host.nftables.expressions import ACCEPT, RETURN, Expression, field, goto, match, transport
from tulle.host.nftables.nft import Rule

SUFFIX = "_rules"
_MAX_SINGLE_PORTS = 3
"""More ports with the same high byte are selected by that byte. The kernel inlines the comparison of a byte
or a port (``nft_do_chain``); a range takes as long as ten of these, and a lookup in a set longer."""
_ENDS = {"dport": ("to", 16), "sport": ("from", 0)}
"""The word for comments, and the port's offset in bits."""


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
    for end, (word, offset) in _ENDS.items():
        ports = sorted(each[1] for each in used if isinstance(each, tuple) and each[0] == end)
        for high, group in groupby(ports, lambda port: port >> 8):
            if len(near := list(group)) > _MAX_SINGLE_PORTS:
                needed[f"{word} ports {high << 8}-{high << 8 | 255}"] = match(transport(offset, 8), high)
            else:
                needed |= {f"{word} port {port}": match(field("th", end), port) for port in near}
    return needed


def _choices(
    conditions: Sequence[Expression], selectors: Mapping[str, Expression]
) -> list[set[str | tuple[str, int]]]:
    """Ports come first, because they are compared faster than interfaces, marks and connections."""
    found: list[set[str | tuple[str, int]]] = [
        {(end, port) for port in ports} for end in _ENDS if (ports := _ports(conditions, end))
    ]
    return found + [
        {name} for name, selector in selectors.items() if any(_implies(each, selector) for each in conditions)
    ]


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
