"""Makes the host the gateway of container networks.

The default gateway of these containers is the DNS server's address, which every host has on its own bridge.
The IPv6 address of a container contains its IPv4 address, so the same networks have egress over both. Their
packets get the mark ``ROUTED`` when they arrive, and replies get it from their conntrack entry. So the host
needs no routes to containers, and no connections to them are possible from outside.

The host does not forward from one container network to another. For other bridges, with containers or virtual
machines of other processes, their own rules decide. But the containers on docker_gwbridge belong to container
networks, so only their published ports are reachable.

Each rule is (chain, comment, expressions), for tulle's main table. ``marked`` and ``before_routing`` are
prerouting chains, before and after other firewalls' filters; ``answers`` is an output chain.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Network, collapse_addresses

from tulle.host.firewall import marks
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables.expressions import (
    DROP,
    IS_ACK,
    IS_LOCAL,
    IS_REPLY,
    IS_REQUEST,
    MASQUERADE,
    NOT_ESTABLISHED,
    NOT_TRANSLATED,
    RETURN,
    any_of,
    field,
    match,
    meta,
    prefix,
)
from tulle.host.nftables.nft import Rule
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.ipv6 import PREFIX, subnet_with_prefix

EGRESS_SETS, NO_EGRESS_SETS = {"ip": "routed", "ip6": "routed6"}, {"ip": "unrouted", "ip6": "unrouted6"}
"""The nftables sets that store ``Routed.networks`` and ``Routed.without``, also for the next daemon."""
HOST_SOURCES = IPv4Network("169.254.64.0/18")
"""The source addresses of hosts' connections to containers. No metadata service of a cloud is among them."""
HOST_SOURCES_6 = IPv6Network((PREFIX[1 << 16], PREFIX.prefixlen + HOST_SOURCES.prefixlen))
ON_GWBRIDGE = match(meta("priority"), 0x74750000)
"""Match what containers of tulle networks send on docker_gwbridge: see ``containers.gwbridge_guard``. Unlike
a mark, a priority is not overwritten by other firewalls."""


@dataclass(frozen=True, slots=True)
class Gateway:
    """The host as a gateway: ``address`` on ``bridge``, which has the MAC address ``mac``.

    ``inside``: the address range of all containers.
    """

    bridge: str
    mac: str
    address: IPv4Address
    inside: IPv4Network | None = None


@dataclass(frozen=True, slots=True)
class Routed:
    """The host is the default gateway of ``networks``, except for their subnets in ``without``. Create it
    with ``of``."""

    networks: frozenset[IPv4Network] = frozenset()
    without: frozenset[IPv4Network] = frozenset()

    @classmethod
    def of(cls, networks: Iterable[IPv4Network], without: Iterable[IPv4Network]) -> Routed:
        """For any networks, which may overlap."""
        return cls(frozenset(collapse_addresses(networks)), frozenset(collapse_addresses(without)))

    def sets(self) -> dict[str, Iterable[IPv4Network | IPv6Network]]:
        """The content of the nftables sets."""
        return {
            EGRESS_SETS["ip"]: self.networks,
            NO_EGRESS_SETS["ip"]: self.without,
            EGRESS_SETS["ip6"]: list(map(subnet_with_prefix, self.networks)),
            NO_EGRESS_SETS["ip6"]: list(map(subnet_with_prefix, self.without)),
        }


NOBODY = Routed()


def routed_rules(gateway: Gateway | None, routed: Routed, uplinks: Sequence[str]) -> list[Rule]:
    """The firewall rules of the gateway; none without networks. ``uplinks``: bridges to the underlay."""
    if gateway is None or not routed.networks:
        return []
    return [*_marking(gateway), *_forwarding(gateway, uplinks)]


def neighbour_rule(gateway: Gateway) -> Rule:
    """Mark the neighbour advertisements of containers, which firewalld would drop: see ``_marking``."""
    arriving = [match(meta("iifname"), gateway.bridge), match(field("ether", "daddr"), gateway.mac)]
    neighbour = match(field("icmpv6", "type"), "nd-neighbor-advert")
    return "marked", "neighbours", [neighbour, *arriving, IS_LOCAL, marks.give(marks.PACKET, marks.ROUTED)]


def _marking(gateway: Gateway) -> list[Rule]:
    """Mark packets to the bridge's own MAC address. All others are bridged, not routed.

    firewalld drops an IPv6 packet unless the route back to its source, which it looks up with the packet's
    mark, uses the incoming interface. So containers' neighbour advertisements get ``ROUTED`` before that
    check, and replies from outside only after it.
    """
    arriving = [match(meta("iifname"), gateway.bridge), match(field("ether", "daddr"), gateway.mac)]
    mark_connection, mark_packet = (marks.give(on, marks.ROUTED) for on in (marks.CONNECTION, marks.PACKET))
    rules: list[Rule] = [("marked", "replies", [IS_REPLY, RETURN])]  # for speed: no later rule marks them
    # After a conntrack flush, a server may send first on a connection of Docker's proxy. The host's TCP stack
    # resets such a segment unless it has the connection.
    rules.append(("marked", "open connections of this host", [ON_GWBRIDGE, IS_ACK, IS_LOCAL, RETURN]))
    rules.append(("marked", f"only replies on {GWBRIDGE}", [ON_GWBRIDGE, NOT_ESTABLISHED, DROP]))
    for protocol, own in (("ip", gateway.address), ("ip6", RESOLVER_6)):
        routed, unrouted = EGRESS_SETS[protocol], NO_EGRESS_SETS[protocol]
        source = field(protocol, "saddr")
        passing = [*arriving, match(field(protocol, "daddr"), str(own), "!=")]
        is_egress = match(source, f"@{routed}"), IS_REQUEST
        rules += [
            ("marked", "networks without a gateway", [match(source, f"@{unrouted}"), *passing, RETURN]),
            ("marked", "from containers", [*passing, *is_egress, mark_connection, mark_packet, RETURN]),
        ]
    routed_connection = marks.has(marks.CONNECTION, marks.ROUTED)
    external = match(meta("iifname"), gateway.bridge, "!=")
    return [
        *rules,
        neighbour_rule(gateway),
        ("before_routing", "replies to containers", [external, routed_connection, mark_packet]),
        ("answers", "replies of this host", [routed_connection, IS_REPLY, mark_packet]),
    ]


def _forwarding(gateway: Gateway, uplinks: Sequence[str]) -> list[Rule]:
    egress = [match(meta("iifname"), gateway.bridge), marks.has(marks.PACKET, marks.ROUTED)]
    to_bridge = match(meta("oifname"), gateway.bridge)
    bridges = [match(meta("oifkind"), "bridge")]
    if uplinks:
        bridges.append(match(meta("oifname"), any_of(uplinks), "!="))
    to_gwbridge = [match(meta("oifname"), GWBRIDGE), IS_REQUEST]
    rules: list[Rule] = [
        ("forward", "no routing between networks", [to_bridge, *egress, DROP]),
        ("forward", f"only published ports on {GWBRIDGE}", [*to_gwbridge, *egress, NOT_TRANSLATED, DROP]),
    ]
    for protocol, inside in (("ip", gateway.inside), ("ip6", PREFIX)):
        if inside is not None:
            to_containers = match(field(protocol, "daddr"), prefix(inside))
            rules.append(("forward", "no other route to containers", [to_containers, *egress, DROP]))
    routed_connection = marks.has(marks.CONNECTION, marks.ROUTED)
    outwards = match(meta("oifname"), gateway.bridge, "!=")
    mark_other_bridge = marks.give(marks.PACKET, marks.OTHER_BRIDGE)
    return [
        *rules,
        ("forward", f"other bridges than {', '.join(uplinks)}", [*bridges, *egress, mark_other_bridge]),
        ("postrouting", "routed connections", [routed_connection, outwards, MASQUERADE]),
    ]
