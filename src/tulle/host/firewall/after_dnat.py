"""Forwards connections to published ports: all that tulle or another firewall has DNATed to a container.

The host needs no address on the container's network. Clients can be anywhere, and the container sees their
address: its replies return through this host, even from another host (``host/bpf/gateway.h``). Only clients
in containers, and local processes that use a loopback address, get the address of the gateway. So do clients
of UDP ports that other processes forward: many servers let the kernel choose the source of a reply, and that
depends on the client's address. External clients with an address in a container network get ``STAND_IN``,
because containers would look for them on their own link.

Each rule is (chain, comment, expressions), for tulle's main table. Its chains are ``translated`` (prerouting,
after DNAT), ``before_routing`` and ``after_routing`` (around the routing decision), ``answers`` and ``sent``
(output, before and after DNAT), and ``hidden`` (SNAT). Marks replace routes to containers: ``PUBLISHED``
routes a packet to the bridge, and ``ROUTED`` routes a container's packet like the host's own.
``AWAITS_ROUTING`` stands for ``PUBLISHED`` while other firewalls check the reverse path. The sets ``ROUTED``
and ``UNROUTED`` have the container subnets with and without egress.

So an external client's packet changes its mark three times:

1. It is ``PUBLISHED`` after tulle's DNAT. ``translated`` makes that ``AWAITS_ROUTING``, for other firewalls.
2. ``before_routing`` makes it ``ROUTED``. On a packet from outside, that selects the bridge too, and it lets
   the kernel's own reverse-path check find the client.
3. ``after_routing`` makes it ``PUBLISHED`` again, which the forward chains accept.

The reply gets ``ROUTED`` in ``translated``. In the rules, ``away`` sets ``ROUTED`` and ``forwarded`` sets
``PUBLISHED``; ``begun`` matches the client's direction.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import (
    ROUTED,
    ROUTED_6,
    UNROUTED,
    UNROUTED_6,
    Gateway,
    Routed,
    neighbour_rule,
)
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    LOOPBACK,
    NOT_TRANSLATED,
    RETURN,
    TRANSLATED,
    Expression,
    connection,
    field,
    match,
    meta,
    prefix,
    tracked_destination,
)
from tulle.host.nftables.nft import Rule

STAND_IN = IPv4Address("169.254.53.54")


def rules(
    gateway: Gateway | None, routed: Routed, exposed: Iterable[IPv4Network] = (), publishes: bool = False
) -> list[Rule]:
    """The rules; none without networks whose gateway the host is, unless it ``publishes`` ports of containers
    on any host.

    ``exposed``: networks on which the host has an address. For clients outside of them, the rules for these
    decide what containers see. So other processes can also forward a port to a host that runs an earlier
    version.
    """
    if gateway is None or not (routed.networks or publishes):
        return []
    arriving = match(meta("iifname"), gateway.bridge)
    begun, reply = (match(connection("direction"), direction) for direction in ("original", "reply"))
    away, forwarded = marks.give(marks.PACKET, marks.ROUTED), marks.give(marks.PACKET, marks.PUBLISHED)
    published = marks.has(marks.CONNECTION, marks.PUBLISHED)
    external = match(meta("iifname"), gateway.bridge, "!=")
    is_forwarded = marks.has(marks.PACKET, marks.PUBLISHED)
    is_egress, is_routed = (marks.has(where, marks.ROUTED) for where in (marks.CONNECTION, marks.PACKET))
    awaits_routing = marks.give(marks.PACKET, marks.AWAITS_ROUTING)
    to_outside = match(field("ip", "daddr"), f"@{ROUTED}", "!=")
    leaving = match(meta("oifname"), gateway.bridge, "!=")
    unpublished = [marks.has(where, marks.PUBLISHED, "!=") for where in (marks.CONNECTION, marks.PACKET)]
    found: list[Rule] = [
        # For speed, both chains first accept the packets of external clients' connections, and of egress.
        ("translated", "external clients", [external, begun, published, TRANSLATED, awaits_routing, ACCEPT]),
        ("translated", "answers", [arriving, reply, away, to_outside, ACCEPT]),
        ("translated", "egress", [arriving, begun, NOT_TRANSLATED, is_egress, ACCEPT]),
        # For firewalld's reverse-path rule: see ``AcceptedTraffic.restored_marks``.
        ("translated", "restored marks", [is_routed, external, is_egress, marks.give(marks.PACKET, 0)]),
        ("translated", "ports of other bridges", [external, *unpublished, to_outside, ACCEPT]),
        ("forward", "external clients", [is_forwarded, external, begun, ACCEPT]),
        ("forward", "replies to external clients", [published, arriving, reply, leaving, ACCEPT]),
        ("forward", "replies to egress", [external, reply, is_routed, ACCEPT]),
        *_clients_in_container_networks(gateway),
        ("translated", "published ports", [begun, published, forwarded]),
        ("input", "published ports never reach local processes", [begun, published, DROP]),
        # Not in the reply direction: the host's ICMP errors, such as "packet too big", go to the client.
        ("answers", "published ports", [published, begun, forwarded]),
        ("forward", "published ports", [is_forwarded, away, ACCEPT]),
        *(
            (
                "hidden",
                f"other clients of {subnet}",
                [match(meta("oifname"), gateway.bridge), *_into(subnet), RETURN],
            )
            for subnet in exposed
        ),
    ]
    for protocol, networks, without, loopback, address in (
        ("ip", ROUTED, UNROUTED, prefix(LOOPBACK), gateway.address),
        ("ip6", ROUTED_6, UNROUTED_6, "::1", RESOLVER_6),
    ):
        source, own = field(protocol, "saddr"), {"family": protocol, "addr": str(address)}
        inside, to_inside = f"@{networks}", match(field(protocol, "daddr"), f"@{networks}")
        to_container = [arriving, begun, marks.has(marks.PACKET, marks.PUBLISHED), TRANSLATED]
        to_bridge = [match(meta("oifname"), gateway.bridge), TRANSLATED]
        unknown = [marks.has(marks.CONNECTION, marks.PUBLISHED, "!="), match(meta("l4proto"), "udp")]
        found += [
            *(
                (chain, "to containers", [TRANSLATED, to_inside, forwarded])
                for chain in ("translated", "sent")
                if routed.networks
            ),
            (
                "translated",
                "containers that pose as clients",
                [*to_container, match(source, inside, "!="), DROP],
            ),
            ("translated", "networks without egress", [*to_container, match(source, f"@{without}"), DROP]),
            *(
                ("hidden", "containers and this host", [*to_bridge, match(source, subnet), {"snat": own}])
                for subnet in (inside, loopback)
            ),
            ("hidden", "clients of UDP ports of others", [*to_bridge, *unknown, {"snat": own}]),
        ]
    postponed = [external, is_forwarded, TRANSLATED, awaits_routing]
    is_awaiting = marks.has(marks.PACKET, marks.AWAITS_ROUTING)
    return [
        *found,
        *([] if routed.networks else [neighbour_rule(gateway)]),  # else it is among the gateway's rules
        ("translated", "for reverse path filters", postponed),
        # With src_valid_mark, which wg-quick sets, the kernel looks for the route back to the client with the
        # packet's mark. ROUTED finds it; PUBLISHED routes to the bridge in both directions.
        ("before_routing", "external clients", [is_awaiting, begun, away, ACCEPT]),
        ("before_routing", "published ports", [is_awaiting, forwarded]),
        ("after_routing", "external clients", [external, is_routed, begun, forwarded]),
    ]


def _clients_in_container_networks(gateway: Gateway) -> list[Rule]:
    """Serve external clients whose IPv4 address looks like a container's address, as in a company's VPN.

    Their replies must leave the host, although their destination is in a container network.
    """
    if gateway.inside is None:
        return []
    source, destination, inside = field("ip", "saddr"), field("ip", "daddr"), prefix(gateway.inside)
    published = marks.has(marks.CONNECTION, marks.PUBLISHED)
    entering = [published, match(meta("iif"), 0, "!="), match(meta("iifname"), gateway.bridge, "!=")]
    replies = [match(meta("iifname"), gateway.bridge), match(connection("direction"), "reply"), published]
    seen_as, stand_in = tracked_destination("ip", "reply"), {"snat": {"family": "ip", "addr": str(STAND_IN)}}
    in_range = [*entering, match(source, inside)]
    return [
        (
            "hidden",
            "clients in the subnet of their backend",
            [*in_range, match(destination, inside), stand_in],
        ),
        ("hidden", "clients in the range, other backends", [*in_range, RETURN]),
        ("hidden", "clients in isolated networks", [*entering, match(source, f"@{ROUTED}"), stand_in]),
        ("translated", "replies to the stand-in", [*replies, match(seen_as, str(STAND_IN)), ACCEPT]),
        (
            "translated",
            "replies to clients in the range",
            [*replies, match(seen_as, inside), match(source, inside, "!="), ACCEPT],
        ),
    ]


def _into(network: IPv4Network) -> list[Expression]:
    """Match packets from outside of a network."""
    inside = prefix(network)
    return [match(field("ip", "daddr"), inside), match(field("ip", "saddr"), inside, "!=")]
