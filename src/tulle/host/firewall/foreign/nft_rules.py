"""Splits a netlink message with an nftables rule into the rule's expressions, and finds its verdict.

This is the first step in reading other firewalls; ``nft_conditions`` then decodes the expressions. The
numbers are from linux/nf_tables.h.

A rule that iptables has written can contain iptables' extensions (xtables, ``XT_*``). They appear as
expressions with the names "match" and "target".
"""

from dataclasses import dataclass

from tulle.host.firewall.foreign.foreign_rules import Verdict
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables.nfnetlink import FAMILIES, RULE_EXPRESSIONS, RULE_HANDLE, comment_of, text_of

FAMILY_NAMES = {number: name for name, number in FAMILIES.items()}
DROP = 0
"""The kernel's number for the verdict "drop"."""
XT_NAME, XT_REVISION, XT_INFO = 1, 2, 3
"""The attributes of a match or target of iptables."""
XT_TARGETS = {"DROP": Verdict.DROP, "REJECT": Verdict.DROP, "LOG": Verdict.LOG, "NFLOG": Verdict.LOG}
_VERDICTS = {DROP: Verdict.DROP, 1: Verdict.ACCEPT, -3: Verdict.JUMP, -4: Verdict.GOTO, -5: Verdict.RETURN}
_STATEMENTS = {"reject": Verdict.DROP, "log": Verdict.LOG, "": Verdict.LOG}
"""The verdict of a rule by the name of its last expression, ignoring counters. "" is a rule that only counts:
like a log rule, it has no effect on the packet.
"""
_EXPRESSION_NAME, _EXPRESSION_DATA = 1, 2
_IMMEDIATE_DATA = 2
_DATA_VALUE, _DATA_VERDICT = 1, 2
_VERDICT_CODE, _VERDICT_CHAIN = 1, 2


@dataclass(frozen=True, slots=True)
class Rule:
    """An nftables rule as the kernel lists it. ``expressions``: the name and the attributes of each."""

    handle: bytes
    comment: str
    expressions: tuple[tuple[str, bytes], ...]

    @property
    def target(self) -> str:
        """The chain of its jump or goto; "" for any other verdict. This is not an iptables target."""
        return self.verdict()[1]

    @property
    def drops(self) -> bool:
        return self.verdict()[0] is Verdict.DROP

    def verdict(self) -> tuple[Verdict, str]:
        """Its verdict, and the chain of a jump or goto. ``Verdict.NONE``: another action, or none."""
        last_first = ((name, data) for name, data in reversed(self.expressions) if name != "counter")
        name, data = next(last_first, ("", b""))
        if name == "target":  # of iptables, such as `-j REJECT`
            return XT_TARGETS.get(text_of(part_of(data, XT_NAME)), Verdict.NONE), ""
        if name == "immediate":  # the expression for nftables' own verdicts, such as accept and jump
            return verdict_of(part_of(data, _IMMEDIATE_DATA))
        return _STATEMENTS.get(name, Verdict.NONE), ""


def parse_rule(body: dict[int, bytes]) -> Rule:
    """Parse a rule's netlink attributes. `iptables-restore` stores a rule's comment as an expression."""
    expressions, comment = [], comment_of(body)
    for _, expression in attributes(body.get(RULE_EXPRESSIONS, b"")):
        parts = dict(attributes(expression))
        name, data = text_of(parts.get(_EXPRESSION_NAME, b"")), parts.get(_EXPRESSION_DATA, b"")
        if name == "match" and text_of(part_of(data, XT_NAME)) == "comment":
            comment = text_of(part_of(data, XT_INFO))
        else:
            expressions.append((name, data))
    return Rule(body.get(RULE_HANDLE, b""), comment, tuple(expressions))


def part_of(data: bytes, kind: int) -> bytes:
    """A nested attribute; empty if it is missing."""
    return dict(attributes(data)).get(kind, b"")


def value_of(data: bytes) -> bytes:
    """The constant in an attribute of an expression."""
    return part_of(data, _DATA_VALUE)


def verdict_of(data: bytes) -> tuple[Verdict, str]:
    """The verdict in a data attribute, and the chain of a jump or goto."""
    verdict = dict(attributes(part_of(data, _DATA_VERDICT)))
    code = number_of(verdict.get(_VERDICT_CODE, b""))
    return _VERDICTS.get(code, Verdict.NONE), text_of(verdict.get(_VERDICT_CHAIN, b""))


def number_of(content: bytes) -> int:
    """The number in this attribute; -1 if it is empty."""
    return int.from_bytes(content, "big", signed=True) if content else -1


def chain_name(family: int, table: str, name: str) -> str:
    """The chain's full name, as `nft list chain` expects it."""
    return f"{FAMILY_NAMES[family]} {table} {name}"
