"""Sends the replies of published ports through the uplink that the host's own replies would take.

A host with several uplinks has routing rules like ``from 192.168.2.2 lookup 2``. But a backend's reply is
routed before the DNAT is undone. Its source is still the container's address, so such a rule does not match.

This module therefore gives each affected host address a number. An nftables table puts the number of the
address that the client connected to into the reply's mark, between the prerouting and forward hooks. Each
routing rule gets a copy that matches this mark instead of the source. The table and the copies work while
no daemon runs.

If 192.168.2.2 has the number 1, the copy is ``iif BRIDGE fwmark 0x1000000/0x7f000000 lookup 2``.
"""

import asyncio
import errno
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address, ip_network
from typing import NamedTuple

from tulle.host.firewall.marks import PACKET
from tulle.host.firewall.tables import UPLINKS, OwnTables
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.netlink.interfaces import has_ipv6
from tulle.host.netlink.requests import Request, Rtnl
from tulle.host.netlink.rule_requests import TO_TABLE, rule_request
from tulle.host.netlink.values import RoutingRule
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import IS_REPLY, TRANSLATED, bits, match, meta, put, tracked_destination
from tulle.host.reconcile.reconciler import Difference
from tulle.host.reconcile.routing_rules import KERNEL_PROTOCOL, OWN_TABLES

MAX_ADDRESSES = 127
_SHIFT = 24
_MASK = MAX_ADDRESSES << _SHIFT
"""The bits of the mark that hold the address's number. Routing rules with this mask are tulle's copies."""
# The chain "marked" sets the mark before routing, and "routed" clears it afterwards.
_CHAINS = nft.Chain("marked", "prerouting", "filter", 310), nft.Chain("routed", "forward", "filter", -300)
_NOT_SUPPRESSED = 0xFFFFFFFF  # the kernel's value for a rule without ``suppress_prefixlength``

Address = IPv4Address | IPv6Address


class _Copy(NamedTuple):
    """tulle's copy of one of the host's routing rules. It matches ``mark`` instead of a source address."""

    family: int
    priority: int
    table: int
    suppressed_prefix: int
    mark: int

    @classmethod
    def of(cls, rule: RoutingRule, mark: int) -> _Copy:
        suppressed = rule.attributes["suppress_prefix"]
        prefix = _NOT_SUPPRESSED if suppressed is None else suppressed
        return cls(rule.family, rule.priority, rule.table, prefix, mark)

    def request(self, kind: int, bridge: str | None = None) -> Request:
        return rule_request(
            kind,
            self.family,
            TO_TABLE,
            frozenset({errno.EEXIST, errno.ENOENT}),  # tolerated: it is already added, or already deleted
            priority=self.priority,
            table=self.table,
            suppress_prefix=self.suppressed_prefix,
            mark=self.mark,
            mask=_MASK,
            incoming=bridge,
            origin=KERNEL_PROTOCOL if kind == netlink.NEWRULE else None,
        )


class SourceRouting:
    """Keeps the table and the copies up to date while ports are published. A ``reconciler.Part``."""

    def __init__(self, own_tables: OwnTables, bridge: str) -> None:
        self._bridge = bridge
        self._table = own_tables.own(UPLINKS)
        self._marks: dict[Address, int] | None = None
        """The mark of each address in the table; None until this daemon has written or removed the table."""
        self._is_wanted = False
        self._lock = asyncio.Lock()

    @property
    def address_count(self) -> int:
        return len(self._marks or ())

    async def set_wanted(self, is_wanted: bool) -> None:
        """Create the table and the copies, or remove them. Raises OSError."""
        if is_wanted != self._is_wanted or self._marks is None:
            self._is_wanted = is_wanted
            await self._reconcile()

    async def differences(self, complete: bool) -> list[Difference]:
        if not self._is_wanted or self._lock.locked():
            return []
        marks, wanted_copies, actual_copies = await asyncio.to_thread(_read)
        if marks != self._marks or wanted_copies != actual_copies:
            what = "the routing rules for replies of published ports"
            return [
                Difference("rule", what, "differed from the host's rules", self._reconcile, expected=True)
            ]
        return await self._table.differences(complete, self._reconcile)

    async def _reconcile(self) -> None:
        async with self._lock:
            await asyncio.to_thread(self._write)

    def _write(self) -> None:
        marks, wanted, actual = _read()
        if not self._is_wanted:
            marks, wanted = {}, set()
        with Rtnl() as rtnl:  # in this order, every mark that the table sets has its routing rules
            rtnl.send([copy.request(netlink.NEWRULE, self._bridge) for copy in sorted(wanted - actual)])
            self._table.write(UPLINKS.commands(_CHAINS, _rules(self._bridge, marks) if marks else ()))
            rtnl.send([copy.request(netlink.DELRULE) for copy in actual - wanted])
        self._marks = marks


def remove_routing_rules() -> None:
    """Remove all copies. Blocking. Raises OSError."""
    _, _, actual = _read()
    with Rtnl() as rtnl:
        rtnl.send([copy.request(netlink.DELRULE) for copy in actual])


def _read() -> tuple[dict[Address, int], set[_Copy], set[_Copy]]:
    """Read the host's routing rules. Blocking.

    Returns the mark of each host address that a rule selects, the wanted copies, and the existing copies.
    """
    families = [netlink.FAMILY[version] for version in ((4, 6) if has_ipv6() else (4,))]
    with Rtnl() as rtnl:
        rules = [rule for family in families for rule in rtnl.dump(netlink.list_rules(family))]
    ours = [rule for rule in rules if rule.mask == _MASK]
    by_source = list(filter(_selects_by_source, rules))
    marks: dict[Address, int] = {}
    wanted: set[_Copy] = set()
    for address in sorted(all_addresses() if by_source else (), key=lambda address: address.packed):
        for rule in by_source:
            sources = ip_network((rule.source, rule.source_length), strict=False)
            if address not in sources:
                continue
            if address not in marks and len(marks) < MAX_ADDRESSES:
                marks[address] = (len(marks) + 1) << _SHIFT  # the numbers begin with 1
            if address in marks:
                wanted.add(_Copy.of(rule, marks[address]))
    return marks, wanted, {_Copy.of(rule, rule.mark) for rule in ours}


def _selects_by_source(rule: RoutingRule) -> bool:
    """Whether this is an administrator's rule that routes the host's packets by their source alone."""
    has = rule.attributes
    return (
        bool(rule.source_length)
        and rule.action == TO_TABLE
        and not rule.flags
        and rule.table not in OWN_TABLES
        and rule.incoming in ("", "lo")  # `iif lo` matches the host's own packets
        and not (has["mark"] or has["outgoing"] or has["destination"])
        and not (has["ip_protocol"] or has["source_ports"] or has["destination_ports"])
    )


def _rules(bridge: str, marks: dict[Address, int]) -> Iterator[nft.Rule]:
    """The nftables rules: one for each address to set its number in the mark, and one to clear the number."""
    replies = [match(meta("iifname"), bridge), IS_REPLY, TRANSLATED]
    other_bits = bits(PACKET, ~_MASK & 0xFFFFFFFF)  # the packet's mark, without the number
    for address, mark in marks.items():
        connected_to = tracked_destination("ip" if address.version == 4 else "ip6", "original")
        set_mark = put(PACKET, {"|": [other_bits, mark]})
        yield "marked", "", [*replies, match(connected_to, str(address)), set_mark]
    yield "routed", "", [*replies, put(PACKET, other_bits)]
