"""Adds accept rules to chains of Docker, ufw and firewalld that drop by default.

An accept rule in tulle's table does not override a drop in another table, so those chains need accept rules
too. They also see bridged traffic if ``bridge-nf-call-iptables`` is on, which Docker sets. Chains of
ebtables (family bridge) always see it. Of the other rules, only comments, verdicts, and conditions for
interfaces and protocols are read. This is the nftables backend of ``chain_policy``.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from ipaddress import IPv4Network
from typing import Any

from tulle.host.firewall import chain_policy, default_verdict, nft
from tulle.host.firewall.accepted_traffic import MARK, Accept, AcceptedTraffic
from tulle.host.firewall.chain_policy import BaseChain, ParsedRule
from tulle.host.firewall.default_verdict import Bridged, Step
from tulle.host.firewall.expressions import ACCEPT, field, match, meta, prefix
from tulle.host.firewall.marks import PACKET, has
from tulle.host.firewall.nfnetlink import (
    APPEND,
    CHAIN_HOOK,
    CHAIN_NAME,
    CHAIN_POLICY,
    CREATE,
    DELRULE,
    FAMILIES,
    GETCHAIN,
    GETRULE,
    NEWRULE,
    RULE_CHAIN,
    RULE_EXPRESSIONS,
    RULE_HANDLE,
    RULE_POSITION,
    TABLE,
    Message,
    NftSocket,
    comment_of,
    text_of,
)
from tulle.host.firewall.ruleset import OWN_TABLE
from tulle.host.netlink.netlink_socket import attribute, name_bytes
from tulle.host.netlink.notifications import attributes

_ALL_FAMILIES = {number: name for name, number in FAMILIES.items()}
_FAMILIES = {FAMILIES[name]: name for name in ("ip", "ip6", "inet", "bridge")}
"""The families whose chains are changed."""
_HOOKS = {0: "prerouting", 1: "input", 2: "forward", 3: "output"}
_VERDICTS = {
    0: default_verdict.DROP,
    1: default_verdict.ACCEPT,
    -3: default_verdict.JUMP,
    -4: default_verdict.GOTO,
    -5: default_verdict.RETURN,
}
_MAX_RETRIES = 5
_HOOK_NUMBER = 1
DROP = 0
"""The number of this verdict."""
_NO_VERDICT = -1
_NAME, _DATA = 1, 2
"""Attributes of an expression."""
OWN_TABLES = "tulle"
"""The beginning of the names of tulle's tables, on hosts and in containers."""
_UNCONDITIONAL = frozenset({"counter", "log", "immediate", "reject", "target"})
_META_KEY = 2
_INTERFACE_OR_PROTOCOL = frozenset({4, 5, 6, 7, 15, 16})
"""Keys of ``meta``: names and indices of interfaces, protocols."""
_INTERFACE_NAMES = frozenset({6, 7})
_BRIDGE_NAMES = frozenset({17, 18})
_ADDRESSES = frozenset({(1, 12), (1, 16)})
"""Header and offset of the addresses in IPv4 packets."""


@dataclass(frozen=True, slots=True)
class Rule:
    """A ``ParsedRule`` in a chain of another process."""

    handle: bytes
    comment: str
    expressions: tuple[tuple[str, bytes], ...]

    @property
    def target(self) -> str:
        return self._verdict()[1]

    @property
    def logs(self) -> bool:
        name, data = self.expressions[-1] if self.expressions else ("", b"")
        target = text_of(dict(attributes(data)).get(1, b"")) if name == "target" else ""
        return name == "log" or target in ("LOG", "NFLOG")

    @property
    def drops(self) -> bool:
        return self._verdict()[0] == DROP

    def step(self, hook: str, bridged: Bridged | None = None) -> Step | None:
        code, chain = self._verdict()
        conditions = [
            expression
            for expression in self.expressions
            if expression[0] not in _UNCONDITIONAL and not _xt_comment(*expression)
        ]
        if bridged is not None and code in _VERDICTS:
            matches = _matches(conditions, bridged)
            if matches is None and code != DROP:
                return Step(default_verdict.ACCEPT)  # perhaps
            return Step(_VERDICTS[code], chain) if matches else None
        if code not in _VERDICTS or (conditions and (hook != "input" or not _is_broad(conditions))):
            return None
        return Step(_VERDICTS[code], chain, bool(conditions))

    def accepts_all_on(self, bridge: str) -> bool:
        """Whether it accepts all frames on this bridge. `ebtables-save` omits the comments of such rules."""
        kinds = [name for name, _ in self.expressions if name != "counter"]
        data = dict(self.expressions)
        return (
            kinds == ["meta", "cmp", "immediate"]
            and self._verdict()[0] == 1
            and number_of(dict(attributes(data["meta"])).get(_META_KEY, b"")) in _BRIDGE_NAMES
            and text_of(dict(attributes(dict(attributes(data["cmp"])).get(3, b""))).get(1, b"")) == bridge
        )

    def _verdict(self) -> tuple[int, str]:
        """The code of the verdict and the chain for a jump; codes that are none for other actions."""
        name, data = self.expressions[-1] if self.expressions else ("", b"")
        if name == "target":
            dropped = text_of(dict(attributes(data)).get(1, b"")) in ("REJECT", "DROP")
            return (DROP if dropped else _NO_VERDICT), ""
        if name == "immediate":
            return _verdict(data)
        return (DROP if name == "reject" else _NO_VERDICT), ""


@dataclass(frozen=True, slots=True)
class Chain:
    """A base chain of another process, with the results of the methods of ``BaseChain``."""

    family: int
    table: str
    name: str
    hook: str
    rules: tuple[Rule, ...]
    needs_accepts: bool
    blocks: bool
    default_deny: ParsedRule | None

    def __str__(self) -> str:
        return chain_name(self.family, self.table, self.name)

    @property
    def changes_often(self) -> bool:
        """Whether tulle's rules must be renewed in normal operation, for each container that starts or stops.

        Docker's nftables backend replaces all rules. Its iptables backend adds and removes drop rules in
        prerouting, and tulle's rule comes and goes with them.
        """
        return self.table == "docker-bridges" or self.hook == "prerouting"

    def is_reordered_by_docker(self, accepted: AcceptedTraffic) -> bool:
        """Whether Docker uses this chain, and none of tulle's rules is missing."""
        comments = {rule.comment for rule in self.rules}
        has_docker = chain_policy.is_used_by_docker(self.rules)
        return has_docker and comments >= accepts(accepted, self.hook, self.family).keys()

    def changes(self, wanted: dict[str, bytes], bridge: str) -> list[Message]:
        """The requests that replace tulle's rules in this chain; none if they are complete and in the right
        place. ``bridge``: tulle's bridge.
        """
        ours = [rule for rule in self.rules if rule.comment.startswith(MARK) or rule.accepts_all_on(bridge)]
        others = [rule for rule in self.rules if rule not in ours]
        handles = [rule.handle for rule in others]
        last = [comment for comment in wanted if chain_policy.comes_last(comment)]
        first = [comment for comment in wanted if comment not in last]
        start = chain_policy.first_position(others)
        end = chain_policy.last_position(others, self.default_deny)
        actual = [rule.comment if rule in ours else rule.handle for rule in self.rules]
        if actual == [*handles[:start], *first, *handles[start:end], *last, *handles[end:]]:
            return []
        behind = attribute(RULE_POSITION, handles[start - 1]) if start else b""
        before = attribute(RULE_POSITION, handles[end]) if end < len(handles) else b""
        first_flags, last_flags = CREATE | (APPEND if behind else 0), CREATE | (0 if before else APPEND)
        return [
            *(self._message(NEWRULE, behind + wanted[comment], first_flags) for comment in reversed(first)),
            *(self._message(NEWRULE, before + wanted[comment], last_flags) for comment in last),
            *(self._message(DELRULE, attribute(RULE_HANDLE, rule.handle), 0) for rule in ours),
        ]

    def _message(self, kind: int, body: bytes, flags: int) -> Message:
        place = attribute(TABLE, name_bytes(self.table)) + attribute(RULE_CHAIN, name_bytes(self.name))
        return Message(kind, self.family, place + body, flags)


def needed(accepted: AcceptedTraffic, remove: bool = False) -> list[tuple[Chain, list[Message]]]:
    """The chains to change, and the requests for each, so that they accept exactly this traffic, or with
    ``remove`` have no rules of tulle. Blocking. Raises OSError.
    """
    found = []
    for chain in _foreign_chains():
        wanted = accepts(accepted, chain.hook, chain.family) if chain.needs_accepts and not remove else {}
        if changes := chain.changes(wanted, accepted.bridge):
            found.append((chain, changes))
    return found


def apply(chain: Chain, changes: Sequence[Message], accepted: AcceptedTraffic, remove: bool = False) -> None:
    """Send one result of ``needed``. Blocking. Raises OSError.

    The requests refer to other rules, which their owner may just have replaced. Then the chain is read again.
    """
    for _ in range(_MAX_RETRIES):
        try:
            nft.send(changes)
            return
        except FileNotFoundError:
            current = {str(found): requests for found, requests in needed(accepted, remove)}
            if str(chain) not in current:
                return
            changes = current[str(chain)]
    nft.send(changes)


def _foreign_chains(bridged: Bridged | None = None) -> list[Chain]:
    """The chains of other processes that the kernel calls for packets."""
    with NftSocket() as kernel:
        listed = kernel.dump(GETCHAIN)
        return [
            chain
            for message in listed
            if message.family in _FAMILIES
            for chain in _chain(kernel, message, bridged)
        ]


def with_own_rules() -> set[str]:
    """The chains that have rules of tulle. Blocking. Raises OSError."""
    chains = _foreign_chains()
    return {str(chain) for chain in chains if any(rule.comment.startswith(MARK) for rule in chain.rules)}


def default_denies() -> list[str]:
    """The input and forward chains that drop what no rule accepts. Blocking. Raises OSError."""
    chains = (chain for chain in _foreign_chains() if _FAMILIES[chain.family] != "bridge")
    return [str(chain) for chain in chains if chain.needs_accepts and chain.hook in ("input", "forward")]


def drops_output() -> bool:
    """Whether another process drops what this host sends, unless it is accepted. Blocking. Raises OSError."""
    return any(chain.hook == "output" and chain.needs_accepts for chain in _foreign_chains())


def blocking(bridged: Bridged) -> list[str]:
    """The chains that drop all packets between containers. Blocking. Raises OSError."""
    return [str(chain) for chain in _foreign_chains(bridged) if chain.blocks]


@lru_cache(maxsize=8)
def accepts(accepted: AcceptedTraffic, hook: str, family: int) -> dict[str, bytes]:
    """The encoded rules for a chain with this hook and family, by comment."""
    if _FAMILIES[family] == "bridge":
        words = _on_bridge(accepted, hook)
    else:
        words = dict(map(_expressions, accepted.rules(hook, only_ipv6=_FAMILIES[family] == "ip6")))
    return {
        comment: nft.encode_accept(_FAMILIES[family], comment, expressions)
        for comment, expressions in words.items()
    }


def _on_bridge(accepted: AcceptedTraffic, hook: str) -> dict[str, list[nft.Command]]:
    """Accept all frames on the bridge, as ``ebtables --logical-in`` does."""
    bridge = meta("obrname" if hook == "output" else "ibrname")
    return {f"{MARK}on {accepted.bridge}": [match(bridge, accepted.bridge), *_END]}


def _expressions(rule: Accept) -> tuple[str, list[nft.Command]]:
    """The comment and the expressions. Only comments of rules are compared, so the mark is part of it."""
    interfaces = ("iifname", rule.incoming), ("oifname", rule.outgoing)
    conditions = [match(meta(key), name) for key, name in interfaces if name]
    if rule.destination is not None:
        conditions.append(match(field("ip", "daddr"), prefix(rule.destination)))
    if rule.mark is None:
        return rule.comment, [*conditions, *_END]
    conditions.append(has(PACKET, rule.mark, "!=" if rule.negated else "=="))
    return f"{rule.comment} ({rule.mark:#x})", [*conditions, *_END]


_END: list[nft.Command] = [{"counter": {"packets": 0, "bytes": 0}}, ACCEPT]
"""The counters are needed because iptables expects one in every rule that it lists."""


def _chain(kernel: NftSocket, message: Message, bridged: Bridged | None) -> Iterator[Chain]:
    """The chain in this message, if it is one of the ``_foreign_chains``."""
    found = dict(attributes(message.body))
    hook = _HOOKS.get(number_of(dict(attributes(found.get(CHAIN_HOOK, b""))).get(_HOOK_NUMBER, b"")))
    if hook is None or TABLE not in found or CHAIN_NAME not in found:
        return
    table, name = text_of(found[TABLE]), text_of(found[CHAIN_NAME])
    if table == OWN_TABLE or (_FAMILIES[message.family], hook) == ("bridge", "prerouting"):
        return
    read = partial(read_rules, kernel, message.family, table)
    rules = read(name)
    chain = BaseChain(hook, number_of(found.get(CHAIN_POLICY, b"")) == DROP, rules, read)
    blocks = bridged is not None and chain.blocks(bridged)
    default_deny = chain.default_deny() if hook == "forward" else None  # no rule comes last in other chains
    yield Chain(message.family, table, name, hook, rules, chain.needs_accepts(), blocks, default_deny)


def read_rules(kernel: NftSocket, family: int, table: str, chain: str) -> tuple[Rule, ...]:
    place = attribute(TABLE, name_bytes(table)) + attribute(RULE_CHAIN, name_bytes(chain))
    bodies = [dict(attributes(rule.body)) for rule in kernel.dump(GETRULE, family, place)]
    return tuple(parse_rule(body) for body in bodies if text_of(body.get(RULE_CHAIN, b"")) == chain)


def parse_rule(body: dict[int, bytes]) -> Rule:
    """The rule with these attributes."""
    expressions = []
    for _, expression in attributes(body.get(RULE_EXPRESSIONS, b"")):
        parts = dict(attributes(expression))
        expressions.append((text_of(parts.get(_NAME, b"")), parts.get(_DATA, b"")))
    comment = comment_of(body) or "".join(_xt_comment(*expression) for expression in expressions)
    return Rule(body.get(RULE_HANDLE, b""), comment, tuple(expressions))


def _matches(conditions: Sequence[tuple[str, bytes]], bridged: Bridged) -> bool | None:
    """Whether these expressions are true for new packets between containers; None: for some of them."""
    loaded, bits, all_known = "", 0, True
    for kind, data in conditions:
        found = dict(attributes(data))
        matches: bool | None = None
        if kind == "meta":
            loaded = "interface" if number_of(found.get(_META_KEY, b"")) in _INTERFACE_NAMES else ""
            matches = True
        elif kind == "payload":
            place = number_of(found.get(2, b"")), number_of(found.get(3, b""))
            loaded, bits = "address" if place in _ADDRESSES else "", 0
            matches = True
        elif kind == "bitwise" and loaded == "address":
            bits = int.from_bytes(value_of(found.get(4, b"")), "big").bit_count()
            matches = True
        elif kind == "cmp" and loaded:
            value, negated = value_of(found.get(3, b"")), bool(number_of(found.get(2, b"")))
            matches = bridged.matches(
                _interface(value) if loaded == "interface" else _network(value, bits), negated
            )
        elif kind == "ct" or text_of(found.get(1, b"")) in ("conntrack", "state"):
            return False  # connections on the bridge are not tracked
        if matches is False:
            return False
        all_known &= bool(matches)
    return all_known or None


def value_of(data: bytes) -> bytes:
    """The constant in an attribute of an expression."""
    return dict(attributes(data)).get(1, b"")


def _interface(value: bytes) -> str:
    """A complete name ends with a zero."""
    return text_of(value) + ("" if b"\0" in value else "*")


def _network(value: bytes, bits: int) -> IPv4Network:
    return IPv4Network((value[:4].ljust(4, b"\0"), bits or 8 * len(value[:4])), strict=False)


def _is_broad(conditions: Sequence[tuple[str, bytes]]) -> bool:
    """Whether these expressions compare only interfaces and protocols."""
    return all(
        name == "cmp"
        or (
            name == "meta" and number_of(dict(attributes(data)).get(_META_KEY, b"")) in _INTERFACE_OR_PROTOCOL
        )
        for name, data in conditions
    )


def _xt_comment(name: str, data: bytes) -> str:
    """The comment in an expression of iptables; "" if it is another one.

    Rules that `iptables-restore` loads have their comments there.
    """
    found = dict(attributes(data)) if name == "match" else {}
    return text_of(found.get(3, b"")) if text_of(found.get(1, b"")) == "comment" else ""


def _verdict(data: bytes) -> tuple[int, str]:
    """The code and the chain of a verdict, from the data of an ``immediate`` expression."""
    value: Any = dict(attributes(dict(attributes(data)).get(_DATA, b"")))
    verdict = dict(attributes(value.get(2, b"")))
    return number_of(verdict.get(1, b"")), text_of(verdict.get(2, b""))


def chain_name(family: int, table: str, name: str) -> str:
    """As ``nft list chain`` wants it."""
    return f"{_ALL_FAMILIES[family]} {table} {name}"


def number_of(content: bytes) -> int:
    """The number in this attribute; -1 if it is empty."""
    return int.from_bytes(content, "big", signed=True) if content else -1
