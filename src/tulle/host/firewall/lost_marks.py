"""The main table's rules that restore tulle's mark on forwarded packets, after another firewall's mangle
table has overwritten it.

Shorewall clears the lowest byte of each mark there (``FORWARD_CLEAR_MARK`` in Shorewall 5.2's ``setup_tc``),
and rules for traffic shaping replace whole marks. tulle's forward chain and its accept rules in other
firewalls run later, and decide by the mark. So these rules derive the mark from the packet's connection
again, as ``default_gateway`` and ``after_dnat`` did before routing.

Two marks are restored: ``ROUTED`` for the egress traffic of containers and its replies, and ``PUBLISHED`` for
packets that the host forwards to a container's port.
"""

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import EGRESS_SETS, NO_EGRESS_SETS
from tulle.host.nftables.expressions import (
    IS_REPLY,
    IS_REQUEST,
    TRACKED,
    TRANSLATED,
    field,
    jump,
    match,
    meta,
)
from tulle.host.nftables.nft import Rule

_CHAIN = "lost_marks"


def rules(bridge: str) -> list[Rule]:
    """The first rules of the chain "forward", and the chain "lost_marks" to which they jump.

    No rule in "lost_marks" has a verdict, so the last one that matches sets the mark.
    """
    from_bridge, to_bridge = match(meta("iifname"), bridge), match(meta("oifname"), bridge)
    # The packet has neither mark. Its connection has a separate mark in conntrack.
    is_lost = [marks.has(marks.PACKET, marks.ROUTED, "!="), marks.has(marks.PACKET, marks.PUBLISHED, "!=")]
    is_egress = marks.has(marks.CONNECTION, marks.ROUTED)
    is_published = marks.has(marks.CONNECTION, marks.PUBLISHED)
    set_routed = marks.give(marks.PACKET, marks.ROUTED)
    set_published = marks.give(marks.PACKET, marks.PUBLISHED)
    found: list[Rule] = [
        ("forward", "lost marks from containers", [*is_lost, TRACKED, from_bridge, jump(_CHAIN)]),
        ("forward", "lost marks to containers", [*is_lost, TRACKED, to_bridge, jump(_CHAIN)]),
        (_CHAIN, "replies of containers", [from_bridge, IS_REPLY, set_routed]),
        (_CHAIN, "replies to containers", [is_egress, IS_REPLY, set_routed]),
        (_CHAIN, "published ports", [is_published, IS_REQUEST, to_bridge, set_published]),
    ]
    # For "ip" and "ip6", ``networks`` names the nftables set of the container subnets whose default gateway
    # is this host. ``NO_EGRESS_SETS`` has the parts of these subnets that get no egress.
    for protocol, networks in EGRESS_SETS.items():
        source = field(protocol, "saddr")
        to_container = match(field(protocol, "daddr"), f"@{networks}")
        has_egress = [match(source, f"@{networks}"), match(source, f"@{NO_EGRESS_SETS[protocol]}", "!=")]
        translated = [TRANSLATED, to_bridge, to_container]  # a connection with DNAT, by any firewall
        found += [
            (_CHAIN, f"egress from {networks}", [is_egress, from_bridge, *has_egress, set_routed]),
            (_CHAIN, f"port mappings to {networks}", [IS_REQUEST, *translated, set_published]),
            (_CHAIN, f"port mappings within {networks}", [from_bridge, *translated, set_published]),
        ]
    return found
