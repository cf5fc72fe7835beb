"""Lets the host's own packets leave a base chain after a few comparisons, instead of passing all its rules.

For example, assume that each rule of ``input`` is either for port 53 or for packets from the bridge. Then the
rules move to a new chain ``input_rules``, and ``input`` gets two rules that send only these two kinds of
packets there. Their conditions are the *selectors*.

The selectors are derived from the rules: every rule that has an effect must require one of them. So no packet
can skip a drop. If a new rule requires no selector, its chain is simply left as it is.

All other packets run off the end of the base chain. That is cheaper than a rule that accepts them early. It
also needs no "!=" on ports: when nft 1.0.6 loads a saved ruleset, it merges two such comparisons, and changes
their meaning.
"""

from collections.abc import Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from itertools import groupby, takewhile

from tulle.host.nftables.expressions import ACCEPT, RETURN, Expression, field, goto, match, transport
from tulle.host.nftables.nft import Rule

SUFFIX = "_rules"
_MAX_SINGLE_PORTS = 3
"""If more ports than this have the same high byte, one selector compares that byte instead of each port.

The kernel inlines the comparison of a byte or a port (``nft_do_chain``). A range takes as long as ten such
comparisons, and a lookup in a set even longer.
"""
_ENDS = {"dport": ("to", 16), "sport": ("from", 0)}
"""For the destination and the source port: the word for rule comments, and the port's offset in bits."""

type _Selector = str | tuple[str, int]
"""The name of one of the given ``selectors``, or a port such as ``("dport", 53)``."""


def with_early_exits(
    rules: Iterable[Rule], chains: Iterable[str], selectors: Mapping[str, Expression]
) -> list[Rule]:
    """Return all rules, with those of each base chain in ``chains`` moved behind selectors. A chain stays
    unchanged unless it needs fewer selectors than it has rules with an effect.

    ``selectors``: the available conditions, which other traffic rarely meets. The key is the comment for the
    selector's rule. Ports need not be listed: any port that a rule compares can be a selector.
    """
    result = list(rules)  # each is (chain, comment, expressions)
    for chain in chains:
        effective = [rule for rule in result if rule[0] == chain and _has_effect(rule)]
        needed = _covering(effective, selectors)
        if 0 < len(needed) < len(effective):
            inner = chain + SUFFIX
            result = [(inner, *rule[1:]) if rule[0] == chain else rule for rule in result]
            result += [(chain, comment, [selector, goto(inner)]) for comment, selector in needed.items()]
    return result


def _covering(rules: Iterable[Rule], selectors: Mapping[str, Expression]) -> dict[str, Expression]:
    """The selectors that together cover all these rules, by comment; empty if a rule has no selector."""
    # Choose greedily, beginning with the rules that have the fewest choices. If the selectors so far do not
    # cover a rule, add its first choice.
    choices_by_rule = sorted((_choices(_conditions(rule), selectors) for rule in rules), key=len)
    if not all(choices_by_rule):
        return {}
    used: set[_Selector] = set()
    for choices in choices_by_rule:
        if not any(choice <= used for choice in choices):
            used |= choices[0]
    return _as_conditions(used, selectors)


def _as_conditions(used: set[_Selector], selectors: Mapping[str, Expression]) -> dict[str, Expression]:
    """The nftables conditions for these selectors, by comment."""
    needed = {name: selector for name, selector in selectors.items() if name in used}
    for end, (word, offset) in _ENDS.items():
        ports = sorted(each[1] for each in used if isinstance(each, tuple) and each[0] == end)
        for high, group in groupby(ports, lambda port: port >> 8):
            same_high_byte = list(group)
            if len(same_high_byte) > _MAX_SINGLE_PORTS:
                needed[f"{word} ports {high << 8}-{high << 8 | 255}"] = match(transport(offset, 8), high)
            else:
                needed |= {f"{word} port {port}": match(field("th", end), port) for port in same_high_byte}
    return needed


def _choices(conditions: Sequence[Expression], selectors: Mapping[str, Expression]) -> list[set[_Selector]]:
    """The alternative ways to select all packets that meet a rule's conditions.

    Each choice is a set of selectors that are needed together. For example, a rule for ports 53 and 80 from
    the bridge can have ``{("dport", 53), ("dport", 80)}``, and a set with only the bridge's selector. Ports
    come first, because they are compared faster than interfaces, marks and connections.
    """
    by_port: list[set[_Selector]] = [
        {(end, port) for port in ports} for end in _ENDS if (ports := _ports(conditions, end))
    ]
    return by_port + [
        {name} for name, selector in selectors.items() if any(_implies(each, selector) for each in conditions)
    ]


def _implies(condition: Expression, selector: Expression) -> bool:
    """Whether every packet that meets the condition meets the selector, which may be wider."""
    match condition["match"], selector["match"]:
        case {"op": "==", "left": left, "right": str(name)}, {"op": "==", "right": str(pattern)} as wide:
            return left == wide["left"] and fnmatchcase(name, pattern)  # "tulle-wg" implies "tull*"
        case {"op": "==", "left": left, "right": int(value)}, {"op": "!=", "left": wide_left, "right": 0}:
            (where, _), (wide_where, mask) = _masked(left), _masked(wide_left)
            return where == wide_where and bool(value & mask)  # "mark & 7 == 5" implies "mark & 12 != 0"
    return condition == selector


def _masked(left: Expression) -> tuple[Expression, int]:
    """Split ``value & mask`` into the value and the mask. Without "&", the mask has all bits."""
    where, mask = left.get("&", (left, -1))
    return where, mask


def _conditions(rule: Rule) -> list[Expression]:
    """The conditions before a rule's first action. Later conditions do not prevent that action."""
    _, _, expressions = rule
    return list(takewhile(lambda expression: "match" in expression, expressions))


def _has_effect(rule: Rule) -> bool:
    """False for a rule that only accepts or returns: a packet that skips the chain is accepted too."""
    _, _, expressions = rule
    from_first_action = expressions[len(_conditions(rule)) :]
    return from_first_action not in ([ACCEPT], [RETURN])


def _ports(conditions: Iterable[Expression], end: str) -> Sequence[int]:
    """The ports to which these conditions limit a rule's ``end`` ("dport" or "sport"); empty if none."""
    fields = [field(protocol, end) for protocol in ("th", "tcp", "udp")]
    for condition in conditions:
        match condition["match"]:
            case {"op": "==", "left": left, "right": int(port)} if left in fields:
                return [port]
            case {"op": "==", "left": left, "right": {"set": list(ports)}} if left in fields:
                return ports
    return []
