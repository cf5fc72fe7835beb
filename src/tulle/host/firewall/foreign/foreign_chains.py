"""Reads the nftables tables of other processes, and writes tulle's accept rules into their chains.

``read_tables`` decodes the tables, ``chain_policy`` plans where the rules go, and ``apply`` carries out a
plan. ``legacy_iptables`` does the same for legacy iptables.

Even bridged traffic between containers needs accept rules. The IP chains see it if
``bridge-nf-call-iptables`` is on, which Docker sets, and the chains of ebtables (family bridge) always see
it.

An *xt* match is an iptables extension, such as `-m mark`, inside an nftables rule. A "native" match uses only
nftables' own expressions.
"""

import shutil
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import NamedTuple

from tulle.host.firewall import marks
from tulle.host.firewall.foreign import chain_policy
from tulle.host.firewall.foreign.accepted_traffic import AcceptedTraffic
from tulle.host.firewall.foreign.chain_policy import ChainPlan
from tulle.host.firewall.foreign.foreign_rules import (
    BaseChain,
    Condition,
    Field,
    ForeignRule,
    ForeignTable,
    Mark,
    Verdict,
    subnet_of,
)
from tulle.host.firewall.foreign.legacy_iptables import SYSTEM_PATH
from tulle.host.firewall.foreign.nft_conditions import Decoder
from tulle.host.firewall.foreign.nft_rules import DROP, FAMILY_NAMES, number_of, parse_rule, part_of
from tulle.host.firewall.tables import lifetime_of
from tulle.host.netlink.netlink_socket import attribute, name_bytes
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import Expression, bits, field, match, meta, prefix
from tulle.host.nftables.nfnetlink import (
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
    RULE_HANDLE,
    RULE_POSITION,
    TABLE,
    Message,
    NftSocket,
    text_of,
)
from tulle.host.nftables.owned_table import Table

_FAMILIES = "ip", "ip6", "inet", "bridge"
_HOOKS = {0: "prerouting", 1: "input", 2: "forward", 3: "output", 4: "postrouting"}
_HOOK_NUMBER, _CHAIN_TYPE = 1, 7  # NFTA_HOOK_HOOKNUM, NFTA_CHAIN_TYPE
_SKIPPED_TABLE = "kube-proxy"
"""kube-proxy's table has no default deny, and grows with the cluster."""
_IPTABLES_TABLES = "filter", "raw", "mangle", "security"
_MAX_RETRIES = 5
_COUNTER: Expression = {"counter": {"packets": 0, "bytes": 0}}
"""iptables expects a counter in every rule that it lists."""


class _Decoded(NamedTuple):
    """One rule of the kernel, which may become several ``rules``."""

    chain: str
    rules: list[ForeignRule]
    has_xt: bool  # it uses an extension of iptables (xt), instead of only nftables' own expressions
    uses_set: bool  # it looks a value up in a set or map

    @property
    def is_ours_with_native_mark(self) -> bool:
        fields = (condition.field for rule in self.rules if rule.is_ours for condition in rule.conditions)
        return not self.has_xt and Field.MARK in fields


def _decode(decoder: Decoder, message: bytes) -> _Decoded:
    body = dict(attributes(message))
    parsed = parse_rule(body)
    kinds = {kind for kind, _ in parsed.expressions}
    has_xt = not kinds.isdisjoint(("match", "target"))
    return _Decoded(text_of(body[RULE_CHAIN]), decoder.decode(parsed), has_xt, "lookup" in kinds)


class NftTable(ForeignTable):
    """Another firewall's nftables table, read from the kernel as a ``ForeignTable``. Blocking. Raises
    OSError.

    ``decoder`` has the table's family and name, and the netlink socket. ``bridge`` is tulle's bridge.
    ``known``: this table's ``cache`` from the last reading.
    """

    def __init__(
        self, decoder: Decoder, base_chains: Sequence[BaseChain], bridge: str, known: Mapping[bytes, _Decoded]
    ) -> None:
        chains: dict[str, list[ForeignRule]] = {}
        self._has_xt = False
        self._with_native_marks: set[str] = set()  # chains in which tulle's rules match marks without xt
        self.cache: dict[bytes, _Decoded] = {}
        """The decoded rules, by their netlink message. The next reading reuses them, because ban lists have
        thousands of rules. A rule that uses a set is left out: the set can change while the message stays the
        same.
        """
        is_ebtables = decoder.family == FAMILIES["bridge"]
        only_this_table = attribute(TABLE, name_bytes(decoder.table))
        for message in decoder.kernel.dump(GETRULE, decoder.family, only_this_table):
            decoded = known.get(message.body) or _decode(decoder, message.body)
            if not decoded.uses_set:
                self.cache[message.body] = decoded
            self._has_xt |= decoded.has_xt
            if decoded.is_ours_with_native_mark:
                self._with_native_marks.add(decoded.chain)
            for rule in decoded.rules:
                commented = _with_comment(rule, bridge) if is_ebtables else rule
                chains.setdefault(decoded.chain, []).append(commented)
        super().__init__(FAMILY_NAMES[decoder.family], decoder.table, base_chains, chains)

    @property
    def needs_xt_marks(self) -> bool:
        """Whether our rules must test marks with iptables' own (xt) match, instead of nftables' native one.

        They must in the tables that iptables manages. Before 1.8.8, iptables silently omits a native match,
        and so saves a rule that accepts everything (https://github.com/kubernetes/kubernetes/issues/112477).
        But nft cannot save an xt match if iptables is not installed, so such a host gets the native match,
        unless the table already has xt matches.
        """
        return (
            self.family in ("ip", "ip6")
            and self.name in _IPTABLES_TABLES
            and any(base.name == base.hook.upper() for base in self.base_chains)  # such as INPUT
            and (self._has_xt or shutil.which("iptables", path=SYSTEM_PATH) is not None)
            and _kernel_has_xt_marks()
        )

    def is_unsafe_to_save(self, chain: str) -> bool:
        """Whether `iptables-save` could omit the mark of tulle's rules in a chain: see ``needs_xt_marks``."""
        return chain in self._with_native_marks and self.needs_xt_marks


def _with_comment(rule: ForeignRule, bridge: str) -> ForeignRule:
    """Give one of tulle's rules its comment back, which `ebtables-save` omits. Other rules are unchanged.

    Without the comment, the rule is recognized by comparing it with tulle's one rule for each hook.
    """
    for hook in ("input", "output"):
        (own,) = AcceptedTraffic(bridge).internal(hook, family="bridge")
        if (rule.conditions, rule.verdict) == (own.conditions, own.verdict):
            return rule._replace(comment=own.comment)
    return rule


def read_tables(bridge: str, former: Sequence[NftTable] = ()) -> list[NftTable]:
    """The tables with which other processes filter packets. Blocking. Raises OSError.

    ``former``: the previous result, whose decoded rules are reused.
    """
    known = {(FAMILIES[table.family], table.name): table.cache for table in former}
    base_chains: dict[tuple[int, str], list[BaseChain]] = {}
    with NftSocket() as kernel:
        for message in kernel.dump(GETCHAIN):
            found = dict(attributes(message.body))
            family, table = FAMILY_NAMES.get(message.family), text_of(found.get(TABLE, b""))
            if family not in _FAMILIES or table == _SKIPPED_TABLE:
                continue
            is_tulles_own = bool(lifetime_of(Table(family, table)))  # only those tables have a lifetime
            if is_tulles_own:
                continue
            if (chain := _filter_chain(family, found)) is not None:
                base_chains.setdefault((message.family, table), []).append(chain)
        return [
            NftTable(Decoder(kernel, *table_key), chains, bridge, known.get(table_key, {}))
            for table_key, chains in base_chains.items()
        ]


def _filter_chain(family: str, chain: Mapping[int, bytes]) -> BaseChain | None:
    """Parse a chain's attributes. None unless it filters at a hook that concerns tulle."""
    hook_number = number_of(part_of(chain.get(CHAIN_HOOK, b""), _HOOK_NUMBER))
    hook = _HOOKS.get(hook_number)
    if hook is None or text_of(chain[_CHAIN_TYPE]) == "nat" or (family, hook) == ("bridge", "prerouting"):
        return None
    drops_by_default = number_of(chain[CHAIN_POLICY]) == DROP
    return BaseChain(text_of(chain[CHAIN_NAME]), hook, drops_by_default)


def apply(plan: ChainPlan, accepted: AcceptedTraffic | None, bridge: str) -> None:
    """Replace tulle's rules in a chain, in one transaction. Blocking. Raises OSError.

    The requests give positions by the handles of other rules, which their owner may just have replaced. In
    that case the tables are read again, and a new plan is made from ``accepted``: the traffic to accept, or
    None to remove tulle's rules.
    """
    for _ in range(_MAX_RETRIES):
        try:
            nft.send(list(_requests(plan)))
            return
        except FileNotFoundError:  # a rule that a request refers to is gone
            tables = read_tables(bridge)
            # ``str`` of a plan is the full name of its chain, with the family and the table.
            by_chain = {str(new): new for table in tables for new in chain_policy.plans(table, accepted)}
            if str(plan) not in by_chain:  # the chain neither has nor needs tulle's rules any more
                return
            plan = by_chain[str(plan)]
    nft.send(list(_requests(plan)))


def _requests(plan: ChainPlan) -> Iterator[Message]:
    """Insert each of tulle's rules before the foreign rule that follows it, and delete tulle's old rules.

    ``plan.rules`` is the whole chain as it should be, and ``plan.actual`` the chain as it is.
    """
    table, family = plan.table, FAMILIES[plan.table.family]
    place = attribute(TABLE, name_bytes(table.name)) + attribute(RULE_CHAIN, name_bytes(plan.chain))
    for index, rule in enumerate(plan.rules):
        if not rule.is_ours:
            continue
        uses_xt = isinstance(table, NftTable) and table.needs_xt_marks
        expressions = [_expression(condition, uses_xt) for condition in rule.conditions]
        expressions += [_COUNTER, _action(rule.verdict, uses_xt)]
        body = place + nft.encode_accept(table.family, rule.comment, expressions)
        following = next((later for later in plan.rules[index:] if not later.is_ours), None)
        if following is None:
            yield Message(NEWRULE, family, body, CREATE | APPEND)
        else:
            yield Message(NEWRULE, family, body + _handle(RULE_POSITION, following.handle), CREATE)
    for handle in {rule.handle for rule in plan.actual if rule.is_ours}:
        yield Message(DELRULE, family, place + _handle(RULE_HANDLE, handle), 0)


def _handle(kind: int, handle: str) -> bytes:
    return attribute(kind, int(handle).to_bytes(8))


def _action(verdict: Verdict, uses_xt: bool) -> Expression:
    """The action of one of tulle's rules. Those without a verdict set the mark ``AWAITS_ROUTING``."""
    if verdict is not Verdict.NONE:
        return {verdict: None}
    if uses_xt:
        return {"xt MARK": (marks.AWAITS_ROUTING, marks.MASK)}
    return marks.give(marks.PACKET, marks.AWAITS_ROUTING)


def _expression(condition: Condition, uses_xt: bool) -> Expression:
    """A condition of one of tulle's rules. Its one value is a mark, a range of addresses, or a name."""
    (value,) = condition.values
    operator = "!=" if condition.negated else "=="
    if isinstance(value, Mark):
        if uses_xt:
            return {"xt mark": (*value, condition.negated)}
        return match(bits(meta("mark"), value.mask), value.value, operator)
    if isinstance(value, range):
        subnet = subnet_of(value)
        return match(field("ip" if subnet.version == 4 else "ip6", condition.field), prefix(subnet), operator)
    return match(meta(condition.field), value, operator)


@cache
def _kernel_has_xt_marks() -> bool:
    return nft.supports({"xt mark": (0, 0, False)}, "ip")
