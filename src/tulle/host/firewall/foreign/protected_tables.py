"""Reads *protected* nftables tables, which only the process that created them may change. firewalld 2.2 and
later creates such a table (its setting ``NftablesTableOwner``).

tulle cannot add its rules there. So it checks whether the owner has rules for tulle's interfaces and ports.
What these rules allow is the administrator's decision.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import NamedTuple

from tulle.host.firewall.foreign.foreign_rules import Field, ForeignRule, Value
from tulle.host.firewall.foreign.nft_conditions import Decoder
from tulle.host.firewall.foreign.nft_rules import number_of
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables.nfnetlink import GETTABLE, NAME, NftSocket, text_of

_FLAGS = 2  # the attribute NFTA_TABLE_FLAGS
_HAS_OWNER = 2  # its bit NFT_TABLE_F_OWNER
_INTERFACES = Field.INCOMING, Field.OUTGOING, Field.INCOMING_BRIDGE, Field.OUTGOING_BRIDGE
_PORTS = Field.PORT, Field.TRACKED_PORT


class PortRule(NamedTuple):
    """A rule that matches destination ports. ``protocol``: such as "tcp", or "" for several."""

    chain: str
    protocol: str
    ports: tuple[range, ...]

    def matches(self, port: int, protocol: str) -> bool:
        return self.protocol in ("", protocol) and any(port in span for span in self.ports)


@dataclass(frozen=True, slots=True)
class ProtectedTable:
    """The interfaces that the rules of a table match, and its rules for destination ports."""

    interfaces: frozenset[str]
    ports: tuple[PortRule, ...]
    rules: tuple[str, ...]
    """The handles of all rules, to notice changes."""

    def has_rule_for(self, port: int, protocol: str) -> bool:
        return any(rule.matches(port, protocol) for rule in self.ports)


def read_all() -> dict[tuple[int, str], ProtectedTable]:
    """All protected tables, by family and name. Blocking. Raises OSError."""
    with NftSocket() as kernel:
        tables = [(message.family, dict(attributes(message.body))) for message in kernel.dump(GETTABLE)]
        names = [
            (family, text_of(table[NAME]))
            for family, table in tables
            if number_of(table.get(_FLAGS, bytes(4))) & _HAS_OWNER
        ]
        return {(family, name): _read(Decoder(kernel, family, name)) for family, name in names}


def ports_of_chain(family: int, table: str, chain: str) -> list[range] | None:
    """The destination ports that a chain matches; None if it has no rules. Blocking. Raises OSError."""
    with NftSocket() as kernel:
        rules = Decoder(kernel, family, table).rules(chain)
    return [span for _chain, rule in rules for span in _ports(rule)] if rules else None


def interfaces_of(family: int, table: str) -> set[str]:
    """The interfaces that a table's rules match, without tulle's rules. The table need not be protected.

    Blocking. Raises OSError.
    """
    with NftSocket() as kernel:
        rules = Decoder(kernel, family, table).rules()
        return _interfaces(rule for _chain, rule in rules if not rule.is_ours)


def includes(interfaces: Iterable[str], name: str) -> bool:
    """Whether an interface matches the interfaces of a table, which can be patterns such as ``tulle*``."""
    return any(fnmatchcase(name, pattern) for pattern in interfaces)


def _read(decoder: Decoder) -> ProtectedTable:
    rules = decoder.rules()
    return ProtectedTable(
        interfaces=frozenset(_interfaces(rule for _chain, rule in rules)),
        ports=tuple(
            PortRule(chain, _protocol(rule), ports) for chain, rule in rules if (ports := _ports(rule))
        ),
        rules=tuple(rule.handle for _chain, rule in rules),
    )


def _values(rule: ForeignRule, *fields: Field, negated: bool = False) -> list[Value]:
    """The values that a rule requires in these fields; with ``negated``, the values that it excludes."""
    conditions = (each for each in rule.conditions if each.field in fields and each.negated == negated)
    return [value for condition in conditions for value in condition.values]


def _protocol(rule: ForeignRule) -> str:
    protocols = _values(rule, Field.PROTOCOL)
    return str(protocols[0]) if len(protocols) == 1 else ""


def _interfaces(rules: Iterable[ForeignRule]) -> set[str]:
    conditions = (each for rule in rules for each in rule.conditions if each.field in _INTERFACES)
    return {str(name) for condition in conditions for name in condition.values}


def _ports(rule: ForeignRule) -> tuple[range, ...]:
    """The destination ports that a rule matches. nft can write 80-90 as ``>= 80`` and ``<= 90``, which are
    decoded as "not 0-79" and "0-90".
    """
    excluded = (span for span in _values(rule, *_PORTS, negated=True) if isinstance(span, range))
    lowest_port = max((span.stop for span in excluded if span.start == 0), default=0)
    spans = (span for span in _values(rule, *_PORTS) if isinstance(span, range))
    return tuple(range(max(lowest_port, span.start), span.stop) for span in spans)
