"""tulle's policy routing rules (``ip rule``), which the reconciler keeps in front of other software's rules.

Some software adds rules that also match the packets for containers. VPN clients add rules for all packets,
for example `wg-quick` (its ``add_default``) and Tailscale with an exit node (its ``baseIPRules``). Cloud
images add rules for addresses that containers may have. If such a rule came first, replies to containers
would leave the host.

The kernel tries rules in the order of their priority, the lowest number first. A ``Rule`` is one that tulle
wants, and a ``RoutingRule`` (``found``) is one that the kernel lists.
"""

import errno
import socket
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import ClassVar

import msgspec

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.keywords import RuleKeywords
from tulle.host.netlink.requests import Request, Rtnl
from tulle.host.netlink.rule_requests import GO_TO, TO_TABLE, UNREACHABLE, delete_rule, rule_request
from tulle.host.netlink.values import RoutingRule

KERNEL_PROTOCOL = 2
"""The protocol ``kernel``, which tulle gives its rules. systemd-networkd removes all foreign rules and
routes, except those with this protocol (``manager_mark_routing_policy_rules`` and ``manager_mark_routes`` in
systemd 255's src/network).
"""
_INVERTED = 2
"""The flag of a rule with "not": it applies to all packets that do not match its selectors."""
_MIN_PRIORITY = 10
"""Foreign rules with a smaller priority number stay first, because our rules would not fit before them."""
OWN_TABLES = range(6783, 6790)
"""All tulle routing tables."""
_FORMER_MARKS = range(0x74756D, 0x747571)
"""The marks of early tulle versions, whose rules compared all bits; see ``host.firewall.marks``."""


class Rule(msgspec.Struct, frozen=True):
    """One ``ip rule``. It selects packets by addresses, UDP ports, incoming interface, or the bits of the
    mark that are in ``mask``. It has one of three actions:

    - Normally, the packets are routed by ``table``.
    - If ``table`` is None, they skip our other rules, and are routed like the host's own packets.
    - With ``refused``, their sender is told that there is no route.
    """

    table: int | None
    mark: int | None = None
    mask: int = 0xFFFFFFFF
    source: IPv4Address | IPv6Address | None = None
    incoming: str | None = None
    destination: IPv4Network | IPv6Network | None = None
    source_port: int | None = None
    destination_port: int | None = None
    refused: bool = False
    protocol: int | None = None
    """The IP protocol, for a rule without ports. It is unrelated to ``KERNEL_PROTOCOL``."""

    def is_(self, found: RoutingRule) -> bool:
        """Whether the kernel's rule ``found`` is this one. Its priority does not matter."""
        wanted = self._keywords().items()
        same = all(value is None or value == found.attributes.get(key) for key, value in wanted)
        return same and found.action == self._action

    def has_same_mark(self, found: RoutingRule) -> bool:
        """Whether the kernel's rule ``found`` has our mark and interface, perhaps for another table."""
        mark = found.mark
        if found.mask != self.mask and mark not in _FORMER_MARKS:
            return False  # another process's mark can equal ours in these bits
        return (mark & self.mask) == self.mark and found.incoming == (self.incoming or "")

    def addition(self, priority: int, last: int, family: int) -> Request:
        """The request that adds this rule. ``last``: the priority of our last rule, the target of a skip."""
        keywords = self._keywords() | RuleKeywords(
            priority=priority, goto=last if self.table is None else None
        )
        return rule_request(
            netlink.NEWRULE,
            family,
            self._action,
            tolerated=frozenset({errno.EEXIST}),
            source_length=self.source.max_prefixlen if self.source else 0,
            destination_length=self.destination.prefixlen if self.destination else 0,
            **keywords,
        )

    @property
    def _action(self) -> int:
        if self.refused:
            return UNREACHABLE
        return GO_TO if self.table is None else TO_TABLE

    def _keywords(self) -> RuleKeywords:
        source_ports, destination_ports = (
            None if port is None else f"{port}:{port}" for port in (self.source_port, self.destination_port)
        )
        return RuleKeywords(
            source_ports=source_ports,
            destination_ports=destination_ports,
            source=str(self.source) if self.source else None,
            destination=str(self.destination.network_address) if self.destination else None,
            ip_protocol=socket.IPPROTO_UDP if source_ports or destination_ports else self.protocol,
            incoming=self.incoming,
            mark=self.mark,
            mask=None if self.mark is None else self.mask,
            table=self.table,
            origin=KERNEL_PROTOCOL,
        )


class RoutingRules(msgspec.Struct, frozen=True):
    """An ordered list of tulle's ``ip rule`` entries, as one ``KernelObject``. Any rule in the kernel that
    has the table or the mark of one of them is taken to be ours.

    The rules get consecutive priorities that end at ``priority``. With ``first``, they move to lower numbers
    if that is needed to precede another process's rules that could match the same packets.
    """

    rules: tuple[Rule, ...]
    priority: int
    version: int = 4  # the IP version
    first: bool = True
    kind: ClassVar[str] = "rule"

    def __str__(self) -> str:
        return f"the routing rules for containers{' over IPv6' if self.version == 6 else ''}"

    def difference(self, rtnl: Rtnl) -> str:
        listed = self._list(rtnl)
        positions = [position for position, found in enumerate(listed) if self._is_ours(found)]
        if len(positions) != len(self.rules):
            return "were removed" if len(positions) < len(self.rules) else "had additions"
        if not all(rule.is_(listed[position]) for rule, position in zip(self.rules, positions, strict=True)):
            return "were changed"
        # No rule that must follow ours may be listed before our last rule.
        if self.first and any(map(_must_follow_ours, listed[: positions[-1]])):
            return "came after another process's rules"
        return ""

    def restore(self, rtnl: Rtnl) -> None:
        """See KernelObject.

        It adds the new rules before it removes the old, so packets always have a route.
        """
        listed = self._list(rtnl)
        rivals = filter(_must_follow_ours, listed) if self.first else ()
        last = min([self.priority, *(rival.priority - 1 for rival in rivals)])  # our last rule's priority
        wanted = dict(enumerate(self.rules, start=last - len(self.rules) + 1))  # our rules by priority
        family = netlink.FAMILY[self.version]
        rtnl.send([rule.addition(priority, last, family) for priority, rule in wanted.items()])
        for found in filter(self._is_ours, listed):
            wanted_there = wanted.get(found.priority)
            if wanted_there is None or not wanted_there.is_(found):
                rtnl.send([delete_rule(found)])

    def remove(self, rtnl: Rtnl) -> None:
        """Remove all our rules, including those that other tulle releases have added."""
        rtnl.send([delete_rule(found) for found in self._list(rtnl) if self._is_ours(found)])

    def captured_marks(self, rtnl: Rtnl) -> Iterator[tuple[int, int]]:
        """The marks in other processes' rules that also match one of our rules, so that our rule captures
        their packets. Yields pairs of such a mark and our rule's mask.
        """
        by_mark = [rule for rule in self.rules if rule.mark is not None and rule.incoming is None]
        if not by_mark:
            return
        follows_ours = False  # the loop has passed one of our rules
        for found in self._list(rtnl):
            if self._is_ours(found):
                follows_ours = True
            elif follows_ours or found.flags & _INVERTED:
                # An earlier rule gets its packets first. But if it is inverted, the packets with its mark
                # pass it, and reach our rules.
                mark = found.mark
                yield from ((mark, rule.mask) for rule in by_mark if (mark & rule.mask) == rule.mark)

    def _list(self, rtnl: Rtnl) -> list[RoutingRule]:
        return rtnl.dump(netlink.list_rules(netlink.FAMILY[self.version]))

    def _is_ours(self, found: RoutingRule) -> bool:
        return any(
            (rule.table is not None and found.table == rule.table)
            or (rule.mark is not None and rule.has_same_mark(found))
            for rule in self.rules
        )


def _must_follow_ours(found: RoutingRule) -> bool:
    """Whether this is another process's rule that can match our packets, and that our rules can precede."""
    if found.priority < _MIN_PRIORITY:
        return False
    if found.table in (netlink.LOCAL_TABLE, *OWN_TABLES):
        return False
    # Rules with these selectors are not for packets from or to containers, unless they are inverted.
    is_for_others = found.mark or found.attributes["outgoing"] or found.attributes["l3mdev"]
    return bool(found.flags & _INVERTED) or not is_for_others
