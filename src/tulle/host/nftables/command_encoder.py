"""Encodes nftables ``commands`` as netlink messages. ``encoder`` does that for the expressions of a rule."""

import itertools
import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

from tulle.host.netlink.netlink_socket import attribute
from tulle.host.nftables import nfnetlink
from tulle.host.nftables.commands import IPV4_PAIR, Chain, Command, Contents, Rule, Set, TableCommand
from tulle.host.nftables.encoder import (
    ETHER_TYPE,
    IPV4,
    IPV6,
    LINK_NAME,
    PORT,
    Members,
    Type,
    encode_rule,
    nested,
    number,
    text,
)
from tulle.host.nftables.expressions import Expression
from tulle.host.nftables.nfnetlink import APPEND, CREATE, FAMILIES, NEWSET, NEWSETELEM, SET_NAME, Message
from tulle.host.nftables.set_elements import encode_elements, milliseconds

# Attribute numbers, as NFTA_* in linux/netfilter/nf_tables.h. ``nfnetlink`` has those that are also read.
_SET_FLAGS, _SET_KEY_TYPE, _SET_KEY_LEN, _SET_DATA_TYPE, _SET_DATA_LEN = 3, 4, 5, 6, 7
_SET_DESC, _SET_TIMEOUT, _SET_USERDATA = 9, 11, 13
_SET_DESC_SIZE = 1
_SET_ELEM_LIST_SET_ID = 4
_SET_ELEM_DATA, _DATA_VALUE = 2, 1
_LOOKUP_SET, _LOOKUP_SET_ID = 1, 4
_CHAIN_TYPE = 7
_HOOK_HOOKNUM, _HOOK_PRIORITY = 1, 2

_EXCLUSIVE = 0x200
_TABLE_VERBS = {
    "add": (nfnetlink.NEWTABLE, CREATE),
    "create": (nfnetlink.NEWTABLE, CREATE | _EXCLUSIVE),
    "delete": (nfnetlink.DELTABLE, 0),
}
_HOOKS = {"prerouting": 0, "input": 1, "forward": 2, "output": 3, "postrouting": 4}
_TYPES = {
    "ipv4_addr": IPV4,
    # nft numbers a concatenated type with six bits for each part.
    IPV4_PAIR: IPV4._replace(number=IPV4.number << 6 | IPV4.number, length=2 * IPV4.length),
    "ipv6_addr": IPV6,
    "ether_type": ETHER_TYPE,
    "ifname": LINK_NAME,
    "inet_service": PORT,
}
_FLAG_BITS = {"interval": 4, "timeout": 0x10, "dynamic": 0x20}
_ANONYMOUS, _MAP = 3, 8
"""Flags of sets. An anonymous set belongs to one rule, and is constant: ``_ANONYMOUS`` has both flags."""
_ANONYMOUS_NAME = "__set%d"  # the kernel fills in a number
_MAX_COMMENT_LENGTH = 127


def encode(commands: Iterable[Command]) -> list[Message]:
    """The messages for the commands of one transaction."""
    messages: list[Message] = []
    set_ids = itertools.count(1)
    for command in commands:
        if isinstance(command, TableCommand):
            message_type, flags = _TABLE_VERBS[command.verb]
            name = text(nfnetlink.NAME, command.table)
            messages.append(Message(message_type, FAMILIES[command.family], name, flags))
        else:
            messages += _ContentsEncoder(command, set_ids).encode()
    return messages


def encode_accept(family: str, comment: str, expressions: Sequence[Expression]) -> bytes:
    """Encode the comment and expressions of a rule for another process's chain, such as an accept rule.

    The caller adds the attributes for the table and chain. Raises ValueError if the rule needs an anonymous
    set.
    """

    def refuse(_members: Members) -> bytes:
        raise ValueError("a set belongs to a table")

    return _rule_content(comment, encode_rule(family, expressions, refuse))


class _ContentsEncoder:
    """Encodes the objects of one table.

    ``set_ids`` yields a number for each new set, by which later messages of the same transaction refer to it.
    """

    def __init__(self, contents: Contents, set_ids: Iterator[int]) -> None:
        self._contents, self._set_ids = contents, set_ids
        self._family = FAMILIES[contents.family]
        self._table = text(nfnetlink.TABLE, contents.table)
        self._messages: list[Message] = []

    def encode(self) -> list[Message]:
        for counter in self._contents.counters:
            self._add_counter(counter)
        for nft_set in self._contents.sets:
            self._add_set(nft_set)
        for chain in self._contents.chains:
            self._add_chain(chain)
        for rule in self._contents.rules:
            self._add_rule(rule)
        return self._messages

    def _add(self, message_type: int, body: bytes, flags: int = CREATE) -> None:
        self._messages.append(Message(message_type, self._family, self._table + body, flags))

    def _add_counter(self, name: str) -> None:
        body = text(nfnetlink.OBJECT_NAME, name) + number(nfnetlink.OBJECT_TYPE, nfnetlink.COUNTER_OBJECT)
        self._add(nfnetlink.NEWOBJ, body + nested(nfnetlink.OBJECT_DATA, b""))

    def _add_set(self, nft_set: Set) -> None:
        key_type, options = _TYPES[nft_set.kind], nft_set.options
        flags = sum({_FLAG_BITS[flag] for flag in options.get("flags", ())})
        body = _set_attributes(key_type, flags, next(self._set_ids), options.get("size", 0))
        if "timeout" in options:
            body += attribute(_SET_TIMEOUT, milliseconds(options["timeout"]))
        self._add(NEWSET, text(SET_NAME, nft_set.name) + body)
        the_set = nfnetlink.named_set(self._contents.table, nft_set.name)
        elements = encode_elements(nft_set, key_type)
        self._messages += nfnetlink.change_elements(NEWSETELEM, self._family, the_set, elements)

    def _add_chain(self, chain: Chain) -> None:
        body = text(nfnetlink.CHAIN_NAME, chain.name)
        if chain.hook:
            priority = chain.priority & 0xFFFFFFFF  # it may be negative
            hook = number(_HOOK_HOOKNUM, _HOOKS[chain.hook]) + number(_HOOK_PRIORITY, priority)
            body += nested(nfnetlink.CHAIN_HOOK, hook) + text(_CHAIN_TYPE, chain.kind)
        self._add(nfnetlink.NEWCHAIN, body)

    def _add_rule(self, rule: Rule) -> None:
        chain, comment, expressions = rule
        encoded = encode_rule(self._contents.family, expressions, self._add_anonymous_set)
        body = text(nfnetlink.RULE_CHAIN, chain) + _rule_content(comment, encoded)
        self._add(nfnetlink.NEWRULE, body, CREATE | APPEND)

    def _add_anonymous_set(self, members: Members) -> bytes:
        """Add a set or map for the next rule. Returns the attributes with which the rule refers to it.

        ``encode_rule`` calls this for each set in the rule, so the set's messages precede the rule's.
        """
        set_id, name = next(self._set_ids), text(SET_NAME, _ANONYMOUS_NAME)
        value_type, elements = members.value_kind, map(_key, members.keys)
        flags = _ANONYMOUS if value_type is None else _ANONYMOUS | _MAP
        body = _set_attributes(members.kind, flags, set_id, len(members.keys))
        if value_type is not None:
            body += number(_SET_DATA_TYPE, value_type.number) + number(_SET_DATA_LEN, value_type.length)
            # An element of a map is its key's attribute, followed by its value's.
            elements = map(bytes.__add__, elements, map(_value, members.values), strict=True)
        self._add(NEWSET, name + body)
        the_set = self._table + name + number(_SET_ELEM_LIST_SET_ID, set_id)
        self._messages += nfnetlink.change_elements(NEWSETELEM, self._family, the_set, elements)
        return text(_LOOKUP_SET, _ANONYMOUS_NAME) + number(_LOOKUP_SET_ID, set_id)


def _set_attributes(key_type: Type, flags: int, set_id: int, size: int) -> bytes:
    """The attributes that every set has. The user data tells `nft list` the byte order of the elements."""
    body = number(_SET_FLAGS, flags)
    body += number(_SET_KEY_TYPE, key_type.number) + number(_SET_KEY_LEN, key_type.length)
    if size:
        body += nested(_SET_DESC, number(_SET_DESC_SIZE, size))
    # Type 0 is the keys' byte order. Its value has 4 bytes: 1 for the host's order, 2 for big endian.
    byte_order = struct.pack("=BBI", 0, 4, 1 if key_type.host_order else 2)
    return body + number(nfnetlink.SET_ID, set_id) + attribute(_SET_USERDATA, byte_order)


@lru_cache(4096)  # the maps of all published ports use the same keys
def _key(key: bytes) -> bytes:
    return nfnetlink.element(key)


@lru_cache(256)  # each of these maps repeats a few values
def _value(value: bytes) -> bytes:
    return nested(_SET_ELEM_DATA, attribute(_DATA_VALUE, value))


def _rule_content(comment: str, expressions: bytes) -> bytes:
    """A rule's encoded expressions and its comment, which nft keeps in user data: type, length, text."""
    content = comment.encode()[:_MAX_COMMENT_LENGTH] + b"\0"
    userdata = attribute(nfnetlink.RULE_USERDATA, bytes([0, len(content)]) + content) if comment else b""
    return nested(nfnetlink.RULE_EXPRESSIONS, expressions) + userdata
