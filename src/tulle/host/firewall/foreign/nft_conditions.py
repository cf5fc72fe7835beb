"""Decodes the kernel's nftables rules into ``ForeignRule`` values, so that tulle can evaluate other
firewalls. The numbers are from linux/nf_tables.h.

The kernel stores a rule as a sequence of expressions: one loads a field into a register, ``bitwise`` may mask
it, and ``cmp``, ``range`` or ``lookup`` tests it. Each test becomes a ``Condition``. What is not understood
becomes ``UNKNOWN``; a test that selects neither clients nor services becomes ``UNSELECTIVE``.

For example, `ip saddr 10.0.0.0/12` is ``payload`` (4 bytes at offset 12), ``bitwise`` (255.240.0.0) and
``cmp`` (10.0.0.0). It becomes a condition on ``Field.SOURCE``, whose value is the range of these addresses.

Several loads before one test make a *concatenation*, as in `ip saddr . tcp dport { 192.0.2.9 . 80 }`.
"""

import sys
from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from tulle.host.firewall.foreign import xt_matches
from tulle.host.firewall.foreign.foreign_rules import (
    RATE_LIMIT,
    REVERSE_PATHS,
    UNKNOWN,
    UNSELECTIVE,
    Condition,
    Field,
    ForeignRule,
    Mark,
    Value,
    Verdict,
    reverse_path,
)
from tulle.host.firewall.foreign.nft_rules import (
    XT_INFO,
    XT_NAME,
    XT_REVISION,
    Rule,
    number_of,
    parse_rule,
    part_of,
    value_of,
    verdict_of,
)
from tulle.host.netlink import interfaces
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables.nfnetlink import FAMILIES, RULE_CHAIN, Attributes, NftSocket, key_of, text_of

# The numbers of netlink attributes and of their values, by the kind of expression.
_LOAD_REGISTER, _KEY = 1, 2  # of ``meta`` and ``ct``, which set a value instead if they have no load register
_FIRST_WORD = 8  # the registers 1 to 4 have 16 bytes each. From this number on, they are counted in 4 bytes
_PAYLOAD_HEADER, _PAYLOAD_OFFSET, _PAYLOAD_LENGTH = 2, 3, 4
_NETWORK, _TRANSPORT = 1, 2  # the values of ``_PAYLOAD_HEADER``
_OPERATOR, _OPERAND, _RANGE_END = 2, 3, 4  # of ``cmp`` and ``range``; a range starts at its operand
_EQUAL, _NOT_EQUAL, _LESS, _AT_MOST, _GREATER, _AT_LEAST = range(6)  # the values of ``_OPERATOR``
_BITWISE_MASK, _BITWISE_XOR = 4, 5
_LOOKUP_SET, _LOOKUP_RESULT, _LOOKUP_INVERTED = 1, 3, 5  # only a lookup in a map has a result register
_VERDICT_REGISTER = 0  # a value of ``_LOOKUP_RESULT``
_ELEMENT_DATA, _ELEMENT_FLAGS, _ELEMENT_KEY_END = 2, 3, 10  # of a member of a set or map
_INTERVAL_END, _CATCH_ALL = 1, 2  # the values of ``_ELEMENT_FLAGS``
_OBJECT_TYPE, _COUNTER_OBJECT = 1, 1  # an attribute of ``objref``, and its value for a named counter
_LIMIT_OBJECTS = 4, 5  # its values for a named limit of packets, and of connections
_LIMIT_FLAGS, _LIMIT_OVER = 5, 1  # an attribute of ``limit``, and its value for `limit rate over`
_DYNSET_STATEMENTS = frozenset({7, 10})  # nested expressions, such as a rate limit, which can fail
_FIB_RESULT, _FIB_FLAGS = 2, 3
_FIB_INTERFACE = 1  # a value of ``_FIB_RESULT``: the outgoing interface of the route
_FIB_DESTINATION, _FIB_MARK, _FIB_SOURCE_AND_INCOMING = 2, 4, 1 | 8  # ``_FIB_FLAGS``: what is looked up

_ANONYMOUS = "__"  # begins the name of a set that is written inside a rule
_LOADS = "meta", "ct", "payload", "fib"
_LIMITS = "limit", "connlimit", "dynset"  # a dynset without a limit is an action
_ACTIONS = frozenset({"counter", "log", "immediate", "reject", "target"})
_STATES = {1: "invalid", 2: "established", 4: "related", 8: "new", 64: "untracked"}
_NAMES = {Field.PROTOCOL: {6: "tcp", 17: "udp"}, Field.FAMILY: {2: "ipv4", 10: "ipv6"}}
_ADDRESSES = Field.SOURCE, Field.DESTINATION
_NUMERIC = *_ADDRESSES, Field.PORT, Field.TRACKED_PORT
_WITHOUT_SETS = Field.OTHER, Field.TCP_FLAGS, *REVERSE_PATHS  # set lookups of these are not understood
_INDEX_SIZE = 4  # of an interface index; tells `iif` from `iifname`


class _Loaded(NamedTuple):
    """The field that a register holds. ``size``: the field's whole length in bytes, where it matters.

    ``mask``: what a ``bitwise`` expression has ANDed it with since; empty if none has. ``offset``: where the
    field begins in the registers, and so in the keys of a concatenation.
    """

    field: Field
    size: int = 0
    mask: bytes = b""
    offset: int = 0


_Entry = tuple[tuple[Condition, ...], bytes]
"""A member of a set or map: the conditions that match its key, and its data."""

_OTHER = _Loaded(Field.OTHER)
# The fields that ``meta`` and ``ct`` load, by the number of their key.
_KEYS = {
    ("meta", 1): _Loaded(Field.UNSELECTIVE),  # the EtherType
    ("meta", 19): _Loaded(Field.UNSELECTIVE),  # the packet type
    ("meta", 3): _Loaded(Field.MARK),
    ("meta", 4): _Loaded(Field.INCOMING, _INDEX_SIZE),
    ("meta", 5): _Loaded(Field.OUTGOING, _INDEX_SIZE),
    ("meta", 6): _Loaded(Field.INCOMING),
    ("meta", 7): _Loaded(Field.OUTGOING),
    ("meta", 15): _Loaded(Field.FAMILY),
    ("meta", 16): _Loaded(Field.PROTOCOL),
    ("meta", 17): _Loaded(Field.INCOMING_BRIDGE),
    ("meta", 18): _Loaded(Field.OUTGOING_BRIDGE),
    ("ct", 0): _Loaded(Field.STATE),
    ("ct", 12): _Loaded(Field.TRACKED_PORT, 2),
}
# The fields that ``payload`` loads, by their offset in the IP header, and in the TCP or UDP header.
_NETWORK_FIELDS = {
    "ipv4": {9: _Loaded(Field.PROTOCOL, 1), 12: _Loaded(Field.SOURCE, 4), 16: _Loaded(Field.DESTINATION, 4)},
    "ipv6": {6: _Loaded(Field.PROTOCOL, 1), 8: _Loaded(Field.SOURCE, 16), 24: _Loaded(Field.DESTINATION, 16)},
}
_TRANSPORT_FIELDS = {2: _Loaded(Field.PORT, 2), 13: _Loaded(Field.TCP_FLAGS, 1)}
_NO_PORT = Condition(Field.PORT)  # never true
_IS_IPV6 = Condition(Field.FAMILY, ("ipv6",))


class Decoder(NamedTuple):
    """Decodes the rules of one table, and reads the sets that they use. Blocking. Raises OSError."""

    kernel: NftSocket
    family: int
    table: str

    def rules(self, chain: str = "") -> list[tuple[str, ForeignRule]]:
        """The rules of a chain or of all chains, each with its chain."""
        bodies = self.kernel.rules(self.family, self.table)
        placed = ((text_of(body[RULE_CHAIN]), body) for body in bodies)
        return [
            (name, rule)
            for name, body in placed
            if chain in ("", name)
            for rule in self.decode(parse_rule(body))
        ]

    def decode(self, rule: Rule) -> list[ForeignRule]:
        """One rule, or one for each member of its verdict map or concatenation."""
        build = partial(ForeignRule, comment=rule.comment, handle=str(number_of(rule.handle)))
        conditions: list[Condition] = []
        alternatives: list[tuple[Condition, ...]] = [()]  # the packet must also meet one of these
        loads = [_OTHER]  # what the next test examines
        begins_test = True  # nothing was loaded since the last test, so the next load begins a new one
        for kind, data in rule.expressions:
            attrs = dict(attributes(data))
            if _is_action(kind, attrs):
                begins_test |= kind == "dynset"  # the loads before it were its key
                continue
            loaded = loads[0] if len(loads) == 1 else _OTHER
            # Only a rule's first concatenation is expanded, so that the rules cannot multiply.
            is_expanded = kind == "lookup" and alternatives == [()] and _is_expandable(loads, attrs)
            if kind in _LOADS:
                is_ipv6 = self.family == FAMILIES["ip6"] or _IS_IPV6 in conditions
                new = _load(kind, attrs, is_ipv6)._replace(offset=_register_offset(attrs))
                loads = [new] if begins_test else [*loads, new]
            elif kind == "bitwise":
                mask, xor = (value_of(attrs.get(key, b"")) for key in (_BITWISE_MASK, _BITWISE_XOR))
                is_plain_and = mask and not any(xor)
                loads[-1] = loads[-1]._replace(
                    mask=mask, field=loads[-1].field if is_plain_and else Field.OTHER
                )
            elif kind == "lookup" and number_of(attrs.get(_LOOKUP_RESULT, b"")) == _VERDICT_REGISTER:
                # A verdict map, such as `tcp dport vmap { 22 : accept, 23 : drop }`, ends the rule. Each
                # entry becomes a rule with the conditions so far, the test for its key, and its verdict.
                if alternatives != [()]:
                    conditions.append(UNKNOWN)
                entries = (
                    self._tuples(loads, attrs) if is_expanded else _entries(loaded, self._members(attrs))
                )
                rules = [build((*conditions, *key_test), *verdict_of(value)) for key_test, value in entries]
                return rules or [build((UNKNOWN,), Verdict.NONE)]
            elif is_expanded:
                alternatives = [key_test for key_test, _ in self._tuples(loads, attrs)] or [(_NO_PORT,)]
            elif kind == "lookup":
                conditions.append(self._lookup(loaded, attrs))
            elif kind in ("cmp", "range"):
                conditions.append(_comparison(loaded, attrs))
            elif kind == "match":  # an iptables extension
                name, revision = text_of(attrs[XT_NAME]), number_of(attrs[XT_REVISION])
                conditions += xt_matches.conditions(name, revision, attrs[XT_INFO])
            else:
                loads = [_OTHER]
                conditions.append(_limit_or_unknown(kind, attrs))
            begins_test = kind not in (*_LOADS, "bitwise")
        return [build((*conditions, *alternative), *rule.verdict()) for alternative in alternatives]

    def _members(self, lookup: Attributes) -> list[bytes]:
        return self.kernel.members(self.family, self.table, text_of(lookup[_LOOKUP_SET]))

    def _tuples(self, loads: Sequence[_Loaded], lookup: Attributes) -> list[_Entry]:
        """The members of a concatenation's set or map, with a condition for each field that they limit.

        The sources in a named set are not listed, because it may be a huge ban list. The members that differ
        only in their source then become one. The catch-all member `*` has no condition, and comes last.
        """
        is_named = not text_of(lookup[_LOOKUP_SET]).startswith(_ANONYMOUS)
        ends = [*(each.offset for each in loads[1:]), None]

        def key_test(member: bytes) -> Iterator[Condition]:
            first = key_of(member)
            last = value_of(part_of(member, _ELEMENT_KEY_END)) or first
            for loaded, end in zip(loads, ends, strict=True) if first else ():
                condition = _interval(loaded, first[loaded.offset : end], last[loaded.offset : end])
                if condition.values == (range(1 << (8 * loaded.size)),):  # any value, such as 0.0.0.0/0
                    continue
                if is_named and loaded.field is Field.SOURCE:
                    condition = Condition(Field.CLIENT_LIST)
                yield condition

        found = ((tuple(key_test(each)), part_of(each, _ELEMENT_DATA)) for each in self._members(lookup))
        return sorted(dict.fromkeys(found), key=lambda entry: not entry[0])

    def _lookup(self, loaded: _Loaded, attrs: Attributes) -> Condition:
        """The condition for a lookup in a set, such as `tcp dport { 80, 443 }` or `ip saddr @banned`."""
        name, negated = text_of(attrs[_LOOKUP_SET]), number_of(attrs.get(_LOOKUP_INVERTED, b"")) == 1
        if loaded.field in _WITHOUT_SETS or _LOOKUP_RESULT in attrs:
            return UNKNOWN
        if loaded.mask:  # as in a ban list of /64 prefixes
            return Condition(Field.CLIENT_LIST, negated=negated) if loaded.field is Field.SOURCE else UNKNOWN
        if loaded.field in _ADDRESSES and not name.startswith(_ANONYMOUS):
            # A named set may be a huge ban list, so ask the kernel about single addresses when needed.
            return Condition(loaded.field, (), negated, partial(self._has_member, name, loaded.size))
        key_tests = [key_test for key_test, _ in _entries(loaded, self._members(attrs))]
        if not all(key_tests):  # the set has the catch-all member `*`, whose test is empty
            return UNKNOWN
        values = tuple(value for (condition,) in key_tests for value in condition.values)
        return Condition(loaded.field, values, negated)

    def _has_member(self, name: str, size: int, number: int) -> bool:
        if number >> (8 * size):  # an IPv6 address, and a set of IPv4 addresses
            return False
        with NftSocket() as kernel:
            return kernel.has_member(self.family, self.table, name, number.to_bytes(size))


def _is_action(kind: str, attrs: Attributes) -> bool:
    """Whether an expression is an action or a verdict, such as a counter, instead of part of a test."""
    if kind == "objref":
        return number_of(attrs.get(_OBJECT_TYPE, b"")) == _COUNTER_OBJECT
    return kind in _ACTIONS or (kind == "dynset" and _DYNSET_STATEMENTS.isdisjoint(attrs))


def _is_expandable(loads: Sequence[_Loaded], lookup: Attributes) -> bool:
    """Whether a lookup tests a concatenation with the destination port, and is not negated."""
    has_port = any(each.field is Field.PORT for each in loads)
    return len(loads) > 1 and has_port and number_of(lookup.get(_LOOKUP_INVERTED, b"")) != 1


def _register_offset(load: Attributes) -> int:
    register = number_of(load.get(_LOAD_REGISTER, b""))
    return (register - _FIRST_WORD) * 4 if register >= _FIRST_WORD else (register - 1) * 16


def _limit_or_unknown(kind: str, attrs: Attributes) -> Condition:
    """The condition for an expression that tests no field."""
    # A rate limit selects no client or service, unless it matches the excess (`limit rate over`).
    if kind == "limit" and number_of(attrs[_LIMIT_FLAGS]) != _LIMIT_OVER:
        return UNSELECTIVE
    is_named_limit = kind == "objref" and number_of(attrs.get(_OBJECT_TYPE, b"")) in _LIMIT_OBJECTS
    return RATE_LIMIT if kind in _LIMITS or is_named_limit else UNKNOWN


def _load(kind: str, attrs: Attributes, is_ipv6: bool) -> _Loaded:
    """The field that a ``meta``, ``ct``, ``payload`` or ``fib`` expression loads."""
    if _LOAD_REGISTER not in attrs:
        return _OTHER
    if kind == "fib":
        flags, result = number_of(attrs[_FIB_FLAGS]), number_of(attrs[_FIB_RESULT])
        looks_up_sender = (flags & _FIB_SOURCE_AND_INCOMING) == _FIB_SOURCE_AND_INCOMING
        if looks_up_sender and result == _FIB_INTERFACE:  # `fib saddr . iif oif`
            return _Loaded(Field.REVERSE_PATH_BY_MARK if flags & _FIB_MARK else Field.REVERSE_PATH)
        return _Loaded(Field.UNSELECTIVE) if flags == _FIB_DESTINATION else _OTHER  # `fib daddr ...`
    if kind != "payload":
        return _KEYS.get((kind, number_of(attrs[_KEY])), _OTHER)
    headers = {_NETWORK: _NETWORK_FIELDS["ipv6" if is_ipv6 else "ipv4"], _TRANSPORT: _TRANSPORT_FIELDS}
    fields = headers.get(number_of(attrs[_PAYLOAD_HEADER]), {})
    loaded = fields.get(number_of(attrs[_PAYLOAD_OFFSET]), _OTHER)
    # A shorter load is a prefix of the field. A longer load includes the next field.
    return loaded if number_of(attrs[_PAYLOAD_LENGTH]) <= loaded.size else _OTHER


def _comparison(loaded: _Loaded, attrs: Attributes) -> Condition:
    """The condition for a ``cmp`` or ``range`` expression."""
    operator, operand = number_of(attrs[_OPERATOR]), value_of(attrs[_OPERAND])
    if _RANGE_END not in attrs and operator in (_EQUAL, _NOT_EQUAL):
        return _equality(loaded, operand, operator == _NOT_EQUAL)
    if loaded.field not in _NUMERIC or loaded.mask:
        return UNKNOWN
    number = int.from_bytes(operand)
    if _RANGE_END in attrs:
        span = range(number, int.from_bytes(value_of(attrs[_RANGE_END])) + 1)
        return Condition(loaded.field, (span,), operator == _NOT_EQUAL)
    # `>` is the negation of `<=`, and `>=` of `<`.
    below = range(number + 1 if operator in (_AT_MOST, _GREATER) else number)
    return Condition(loaded.field, (below,), operator in (_GREATER, _AT_LEAST))


def _equality(loaded: _Loaded, operand: bytes, negated: bool = False) -> Condition:
    """The condition ``field & mask == operand``. Addresses and ports are big-endian, other numbers native."""
    field, mask = loaded.field, loaded.mask or b"\xff" * len(operand)
    number, mask_bits = (int.from_bytes(part, sys.byteorder) for part in (operand, mask))
    value: Value
    if field is Field.UNSELECTIVE:
        return UNSELECTIVE
    if field in REVERSE_PATHS:  # ``fib`` loads the interface of the route back to the sender; 0 without one
        return reverse_path(is_valid=bool(number) != negated, uses_mark=field is Field.REVERSE_PATH_BY_MARK)
    if field is Field.TCP_FLAGS:
        matches_syn = (xt_matches.SYN & mask_bits) == number  # a packet with only SYN set passes
        return xt_matches.tcp_flags(matches_syn, negated)
    if field is Field.STATE:
        # A packet has exactly one state bit, so try the test with each.
        states = (state for bit, state in _STATES.items() if ((bit & mask_bits) == number) != negated)
        return Condition(field, tuple(states))
    if field is Field.MARK:
        value = Mark(number, mask_bits)
    elif field in _NUMERIC:  # a prefix, given by a mask or by an operand that is shorter than the field
        first, netmask = (int.from_bytes(part.ljust(loaded.size, b"\0")) for part in (operand, mask))
        count = (1 << (8 * loaded.size)) - netmask  # 256 for the netmask 255.255.255.0
        if count.bit_count() != 1:  # the mask is not a prefix
            return UNKNOWN
        value = range(first, first + count)
    elif field is Field.OTHER or loaded.mask:
        return UNKNOWN
    elif field in _NAMES:  # a protocol or an IP version
        value = _NAMES[field].get(number, str(number))
    elif loaded.size == _INDEX_SIZE:  # an interface, by its index
        value = interfaces.name_of(number) or str(number)
    else:  # an interface, by its name
        value = text_of(operand) + ("" if b"\0" in operand else "*")  # a complete name ends with a zero
    return Condition(field, (value,), negated)


def _interval(loaded: _Loaded, first: bytes, last: bytes) -> Condition:
    """The condition for one field of a concatenation's member, which is padded to a multiple of 4 bytes."""
    if loaded.field is Field.INCOMING and loaded.size != _INDEX_SIZE and first != last:
        return _equality(loaded, first.rstrip(b"\0"))  # a wildcard, as in ``_entries``
    if loaded.field not in _NUMERIC:
        return _equality(loaded, first) if first == last else UNKNOWN
    start, end = (int.from_bytes(bound[: loaded.size]) for bound in (first, last))
    return UNKNOWN if loaded.mask else Condition(loaded.field, (range(start, end + 1),))


def _entries(loaded: _Loaded, members: Sequence[bytes]) -> Iterator[_Entry]:
    """Decode the members of a set or map whose key is one field.

    A member has one condition. The catch-all member `*` has none, and comes last. In a set of intervals, the
    kernel stores each interval as two members: its start, and the first value after its end.
    """
    flags = {member: number_of(part_of(member, _ELEMENT_FLAGS)) for member in members}
    keyed = (member for member in members if flags[member] != _CATCH_ALL)
    # Each bound is (key, is_start, member). If one interval ends where the next starts, the end sorts first.
    bounds = sorted((key_of(member), flags[member] != _INTERVAL_END, member) for member in keyed)
    has_intervals = not all(is_start for _, is_start, _ in bounds)
    for index, (key, is_start, member) in enumerate(bounds):
        if not is_start:
            continue
        condition = _equality(loaded, key)
        is_last = index + 1 == len(bounds)  # the last interval may be open, and end with the highest value
        end = 1 << (8 * len(key)) if is_last else int.from_bytes(bounds[index + 1][0])
        if has_intervals and loaded.field in _NUMERIC:
            condition = Condition(loaded.field, (range(int.from_bytes(key), end),))
        elif has_intervals and end > int.from_bytes(key) + 1:
            # A wildcard such as "eth*" is stored as the interval of all names with that prefix.
            condition = _equality(loaded, key.rstrip(b"\0"))
        yield (condition,), part_of(member, _ELEMENT_DATA)
    yield from (((), part_of(member, _ELEMENT_DATA)) for member in members if flags[member] == _CATCH_ALL)
