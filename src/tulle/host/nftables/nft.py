"""Changes nftables tables with commands that are data.

The commands have the format of `nft --json` (see the manual page libnftables-json). They are encoded here
(``encoder``) and sent in one transaction. So other tables, which a newer version of nft may have written, are
never read.
"""

import errno
import itertools
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache, lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_address, ip_network, summarize_address_range
from itertools import pairwise
from typing import Any, NamedTuple

from tulle.host.netlink.netlink_socket import attribute
from tulle.host.netlink.notifications import attributes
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
from tulle.host.nftables.expressions import HAS_SOCKET, Expression, field, put
from tulle.host.nftables.nfnetlink import (
    APPEND,
    COUNTER_OBJECT,
    CREATE,
    DELTABLE,
    FAMILIES,
    GETTABLE,
    NEWCHAIN,
    NEWOBJ,
    NEWRULE,
    NEWSET,
    NEWSETELEM,
    NEWTABLE,
    OBJECT_DATA,
    OBJECT_NAME,
    OBJECT_TYPE,
    RULE_CHAIN,
    RULE_EXPRESSIONS,
    RULE_USERDATA,
    SET_ID,
    SET_NAME,
    TABLE,
    Message,
    NftSocket,
    change_elements,
    element,
    key_of,
    named_set,
    text_of,
)

Command = dict[str, Any]
Rule = tuple[str, str, list[Expression]]
"""Chain, comment ("" for none) and expressions."""

NO_NAME = "__set%d"
"""Stands for the name of a set that belongs to one rule."""

IPV4_PAIR = "ipv4_addr . ipv4_addr"
"""The type of a set whose members only its rules add."""

_EXCLUSIVE = 0x200
_HOOKS = {"prerouting": 0, "input": 1, "forward": 2, "output": 3, "postrouting": 4}
_TYPES = {
    "ipv4_addr": IPV4,
    IPV4_PAIR: IPV4._replace(number=IPV4.number << 6 | IPV4.number, length=2 * IPV4.length),
    "ipv6_addr": IPV6,
    "ether_type": ETHER_TYPE,
    "ifname": LINK_NAME,
    "inet_service": PORT,
}
_SET_FLAGS = {"interval": 4, "timeout": 0x10, "dynamic": 0x20}
_MAX_COMMENT_LENGTH = 127
_ANONYMOUS = 3
"""The flags of a set without a name, whose elements never change."""
_MAP = 8
_VALUE, _FLAGS, _TIMEOUT, _EXPIRATION, _ELEMENT_USERDATA = 2, 3, 4, 5, 6
"""Attributes of an element."""
_ENDS = number(_FLAGS, 1)
"""This element is the first value behind an interval."""
_OPEN = attribute(_ELEMENT_USERDATA, bytes.fromhex("010401000000"))
"""For nft: this interval contains all higher values."""


class Chain(NamedTuple):
    """A chain. Without a ``hook``, other chains jump to it."""

    name: str
    hook: str = ""
    kind: str = "filter"
    priority: int = 0


class Set(NamedTuple):
    """A set with a name. ``options``: such as "flags"."""

    name: str
    kind: str
    elements: Sequence[object] = ()
    options: Mapping[str, object] = {}


def apply_here(commands: Sequence[Command]) -> None:
    """Execute all commands or none, in the namespace of the calling thread. Blocking. Raises OSError."""
    send(encode(commands))


def send(messages: Sequence[Message]) -> None:
    """Execute commands that were encoded before. Blocking. Raises OSError."""
    with NftSocket() as kernel:
        kernel.change(messages)


def exists(name: str, family: str = "inet") -> bool:
    """Whether there is a table, in the namespace of the calling thread. Blocking.

    Trying to change a missing one takes 10 ms instead: the kernel waits before it undoes a transaction.
    """
    with NftSocket() as kernel:
        return kernel.has_table(FAMILIES[family], name)


@cache
def can_reject() -> bool:
    """Whether the kernel has ``nft_reject_inet``. Blocking. Raises OSError."""
    return supports({"reject": {"type": "icmpx", "expr": "no-route"}})


@cache
def can_rewrite() -> bool:
    """Recent kernels let nftables rewrite no headers in a user namespace. Blocking. Raises OSError."""
    return supports(put(field("udp", "dport"), 1))


@cache
def can_find_sockets() -> bool:
    """Whether the kernel has ``nft_socket``. Blocking. Raises OSError."""
    return supports(HAS_SOCKET)


@cache
def can_count() -> bool:
    """Whether the kernel has named counters, which are optional before Linux 6.2 (``CONFIG_NFT_OBJREF``).
    Raises OSError."""
    return supports({"counter": "probe"})


def supports(statement: Expression, family: str = "inet") -> bool:
    """Whether the kernel accepts a rule with this statement. The trial changes nothing. Raises OSError."""
    name, rule = "tulle-statement-probe", ("probe", "", [statement])
    try:
        apply_here([*whole_table(name, [Chain("probe")], [rule], family=family), *removal(name, family)])
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EOPNOTSUPP, errno.EPERM):
            raise
        return False
    return True


def table_names(family: str = "") -> list[str]:
    """The names of all tables, or of one family's tables. Blocking."""
    with NftSocket() as kernel:
        found = kernel.dump(GETTABLE, FAMILIES[family] if family else 0)
    return [text_of(dict(attributes(message.body))[TABLE]) for message in found]


def encode(commands: Iterable[Command]) -> list[Message]:
    """The requests for commands, of which all elements of sets must follow their set."""
    return list(_Encoder().encode(commands))


def encode_accept(family: str, comment: str, expressions: Sequence[Command]) -> bytes:
    """The attributes of a rule without its place. It cannot use sets without a name."""

    def refuse(_members: Members) -> bytes:
        raise ValueError("a set belongs to a table")

    return _rule_content(comment, encode_rule(family, expressions, refuse))


def table(verb: str, name: str, family: str = "inet") -> Command:
    """The command to ``add``, ``create`` or ``delete`` a table. Only ``add`` accepts an existing one."""
    return {verb: {"table": {"family": family, "name": name}}}


def removal(name: str, family: str = "inet") -> list[Command]:
    """The commands to remove a table, if there is one."""
    return [table("add", name, family), table("delete", name, family)]


def whole_table(
    name: str, chains: Iterable[Chain], rules: Iterable[Rule], sets: Iterable[Set] = (), family: str = "inet"
) -> list[Command]:
    """The commands that create a table, or replace an existing one."""
    return [*removal(name, family), table("add", name, family), *contents(name, chains, rules, sets, family)]


def contents(
    name: str, chains: Iterable[Chain], rules: Iterable[Rule], sets: Iterable[Set] = (), family: str = "inet"
) -> list[Command]:
    """The commands that add these to a table. Hooks without rules are left out, because a nat chain makes the
    kernel track all connections."""
    rules = list(rules)
    used = {chain for chain, _, _ in rules}
    counters = (each["counter"] for _, _, expressions in rules for each in expressions if "counter" in each)
    named = sorted({counter for counter in counters if isinstance(counter, str)})
    added: list[tuple[str, Command]] = [("counter", {"name": counter}) for counter in named]
    for nft_set in sets:
        added.append(("set", {"name": nft_set.name, "type": nft_set.kind, **nft_set.options}))
        added += [("element", {"name": nft_set.name, "elem": nft_set.elements})] if nft_set.elements else []
    for chain, hook, kind, priority in chains:
        base = {"hook": hook, "type": kind, "prio": priority}
        if chain in used or not hook:
            added.append(("chain", {"name": chain} | (base if hook else {})))
    for chain, comment, expressions in rules:
        added.append(
            ("rule", {"chain": chain, "expr": expressions} | ({"comment": comment} if comment else {}))
        )
    return [{"add": {kind: {"family": family, "table": name} | content}} for kind, content in added]


class _Encoder:
    def __init__(self) -> None:
        self._set_ids = itertools.count(1)
        self._sets: dict[str, Command] = {}
        self._anonymous_sets: list[Message] = []
        """The requests that create the unnamed sets of the current rule. They must precede it."""

    def encode(self, commands: Iterable[Command]) -> Iterator[Message]:
        for command in commands:
            ((verb, what),) = command.items()
            ((kind, content),) = what.items()
            family = FAMILIES[content["family"]]
            if kind == "table":
                flags = {"add": CREATE, "create": CREATE | _EXCLUSIVE, "delete": 0}[verb]
                yield Message(
                    DELTABLE if verb == "delete" else NEWTABLE, family, text(1, content["name"]), flags
                )
                continue
            place = text(TABLE, content["table"])
            if kind == "set":
                yield Message(NEWSET, family, place + self._set(content))
            elif kind == "element":
                the_set = named_set(content["table"], content["name"])
                yield from change_elements(NEWSETELEM, family, the_set, self._members(content))
            elif kind == "counter":
                described = text(OBJECT_NAME, content["name"]) + number(OBJECT_TYPE, COUNTER_OBJECT)
                yield Message(NEWOBJ, family, place + described + nested(OBJECT_DATA, b""))
            elif kind == "chain":
                yield Message(NEWCHAIN, family, place + _chain(content))
            else:
                rule = self._rule(family, place, content)
                yield from self._anonymous_sets
                self._anonymous_sets.clear()
                yield Message(
                    NEWRULE, family, place + text(RULE_CHAIN, content["chain"]) + rule, CREATE | APPEND
                )

    def _set(self, content: Command) -> bytes:
        self._sets[content["name"]] = content
        flags = 0
        for flag in content.get("flags", ()):
            flags |= _SET_FLAGS[flag]
        shape = _described(_TYPES[content["type"]], flags, next(self._set_ids), content.get("size", 0))
        timeout = (
            attribute(11, (content["timeout"] * 1000).to_bytes(8, "big")) if "timeout" in content else b""
        )
        return text(SET_NAME, content["name"]) + shape + timeout

    def _members(self, content: Command) -> list[bytes]:
        the_set = self._sets[content["name"]]
        if "interval" in the_set.get("flags", ()):
            return _intervals(_network(member) for member in content["elem"])
        kind = _TYPES[the_set["type"]]
        if "timeout" in the_set:
            members: Iterable[Any] = (
                each["elem"] if isinstance(each, dict) else {"val": each} for each in content["elem"]
            )
            return [
                element(kind.encode(member["val"], kind.length))
                + attribute(_TIMEOUT, (member.get("timeout", the_set["timeout"]) * 1000).to_bytes(8, "big"))
                for member in members
            ]
        return [element(kind.encode(member, kind.length)) for member in content["elem"]]

    def _rule(self, family: int, place: bytes, content: Command) -> bytes:
        def new_set(members: Members) -> bytes:
            ident = next(self._set_ids)
            name = place + text(SET_NAME, NO_NAME)
            to, elements = members.value_kind, map(_key, members.keys)
            described = _described(members.kind, _ANONYMOUS | (_MAP if to else 0), ident, len(members.keys))
            if to is not None:
                described += number(6, to.number) + number(7, to.length)
                elements = map(bytes.__add__, elements, map(_value, members.values), strict=True)
            self._anonymous_sets.append(Message(NEWSET, family, name + described))
            the_set = name + number(4, ident)
            self._anonymous_sets += change_elements(NEWSETELEM, family, the_set, elements)
            return text(1, NO_NAME) + number(4, ident)

        expressions = encode_rule(content["family"], content["expr"], new_set)
        return _rule_content(content.get("comment", ""), expressions)


def _described(kind: Type, flags: int, ident: int, size: int = 0) -> bytes:
    """The attributes of a set. Its user data (13) tells `nft list` the byte order of the elements."""
    order = attribute(13, struct.pack("=BBI", 0, 4, 1 if kind.host_order else 2))
    shape = number(3, flags) + number(4, kind.number) + number(5, kind.length)
    return shape + (nested(9, number(1, size)) if size else b"") + number(SET_ID, ident) + order


@lru_cache(4096)  # the maps of published ports have the same keys
def _key(key: bytes) -> bytes:
    return element(key)


@lru_cache(256)  # and each has few values
def _value(value: bytes) -> bytes:
    return nested(_VALUE, attribute(1, value))


def _chain(content: Command) -> bytes:
    if "hook" not in content:  # other chains jump to it
        return text(3, content["name"])
    place = number(1, _HOOKS[content["hook"]]) + number(2, content["prio"] & 0xFFFFFFFF)
    return text(3, content["name"]) + nested(4, place) + text(7, content["type"])


def _rule_content(comment: str, expressions: bytes) -> bytes:
    content = comment.encode()[:_MAX_COMMENT_LENGTH] + b"\0"
    userdata = attribute(RULE_USERDATA, bytes([0, len(content)]) + content) if comment else b""
    return nested(RULE_EXPRESSIONS, expressions) + userdata


def _intervals(networks: Iterable[IPv4Network | IPv6Network]) -> list[bytes]:
    """Disjoint networks as set elements: one at each first address, and one with ``_ENDS`` after each last
    address. If two elements have the same value, the kernel expects the end first."""
    members, first = [], True
    for network in sorted(networks, key=lambda subnet: int(subnet.network_address)):
        start, end = int(network.network_address), int(network.broadcast_address) + 1
        size = network.max_prefixlen // 8
        if first and start:
            members.append(element(bytes(size)) + _ENDS)
        first = False
        is_open = end == 1 << network.max_prefixlen
        members.append(element(network.network_address.packed) + (_OPEN if is_open else b""))
        if not is_open:
            members.append(element(end.to_bytes(size, "big")) + _ENDS)
    return members


def _network(member: Any) -> IPv4Network | IPv6Network:
    return ip_network((member["prefix"]["addr"], member["prefix"]["len"]))


def limit_of(member: bytes) -> tuple[int, bool]:
    """The value of a set element, and False if that element only marks the end of an interval."""
    return int.from_bytes(key_of(member), "big"), _FLAGS not in dict(attributes(member))


def expiring_address(member: bytes) -> Expression:
    """The kernel's element of a set with a timeout, for a new set in which it expires at the same time."""
    milliseconds = int.from_bytes(dict(attributes(member)).get(_EXPIRATION, b""))
    return {"elem": {"val": str(ip_address(key_of(member))), "timeout": milliseconds // 1000 + 1}}


def parse_networks(members: Iterable[bytes]) -> frozenset[IPv4Network]:
    """The networks in the kernel's elements of an interval set."""
    limits = sorted(map(limit_of, members))
    found: list[IPv4Network] = []
    for (start, begins), (end, _) in pairwise([*limits, (1 << 32, False)]):
        if begins:
            found += summarize_address_range(IPv4Address(start), IPv4Address(end - 1))
    return frozenset(found)
