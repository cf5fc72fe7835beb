"""The changes that an nftables transaction can make, as values.

Expressions and set elements have the format of `nft --json` (see the manual page libnftables-json).
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from tulle.host.nftables.expressions import Expression

IPV4_PAIR = "ipv4_addr . ipv4_addr"
"""The type of a set of pairs of IPv4 addresses. It can have no initial elements: only rules add them."""

Rule = tuple[str, str, list[Expression]]
"""Chain, comment ("" for none) and expressions."""


class Chain(NamedTuple):
    """A chain. With a ``hook``, it is a base chain. Without one, only other chains jump to it."""

    name: str
    hook: str = ""
    kind: str = "filter"
    priority: int = 0


class Set(NamedTuple):
    """A named set.

    ``kind`` is the type of its elements. ``options`` may have "flags", "size" and "timeout" (seconds).
    """

    name: str
    kind: str
    elements: Sequence[Any] = ()
    options: Mapping[str, Any] = {}


class TableCommand(msgspec.Struct, frozen=True):
    """Creates or deletes a table. The ``verb`` is "add", "create" or "delete"."""

    verb: str
    family: str
    table: str


class Contents(msgspec.Struct, frozen=True):
    """Adds objects to a table, in the order of the fields: rules refer to the other objects by name."""

    family: str
    table: str
    counters: Sequence[str]
    sets: Sequence[Set]
    chains: Sequence[Chain]
    rules: Sequence[Rule]


Command = TableCommand | Contents


def as_json(commands: Iterable[Command]) -> str:
    """The input with which `nft --json --file` makes the same changes."""
    listed: list[object] = []
    for command in commands:
        if isinstance(command, TableCommand):
            listed.append({command.verb: {"table": {"family": command.family, "name": command.table}}})
        else:
            place = {"family": command.family, "table": command.table}
            listed += [{"add": {kind: place | fields}} for kind, fields in _json_objects(command)]
    return json.dumps({"nftables": listed})


def _json_objects(contents: Contents) -> Iterator[tuple[str, dict[str, Any]]]:
    for counter in contents.counters:
        yield "counter", {"name": counter}
    for nft_set in contents.sets:
        yield "set", {"name": nft_set.name, "type": nft_set.kind, **nft_set.options}
        if nft_set.elements:
            yield "element", {"name": nft_set.name, "elem": nft_set.elements}
    for name, hook, kind, priority in contents.chains:
        yield "chain", {"name": name} | ({"hook": hook, "type": kind, "prio": priority} if hook else {})
    for chain, comment, expressions in contents.rules:
        yield "rule", {"chain": chain, "expr": expressions} | ({"comment": comment} if comment else {})
