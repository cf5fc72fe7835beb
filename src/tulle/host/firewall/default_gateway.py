"""Makes the host the gateway of container networks.

The default gateway of these containers is the DNS server's address, which every host has on its own bridge.
The IPv6 address of a container contains its IPv4 address, so the same networks have egress over both. Their
packets are marked when they arrive (``marks``), and replies through connection tracking. So the host needs no
routes to containers, and no connections to them are possible from outside.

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
    IS_LOCAL,
    MASQUERADE,
    NOT_ESTABLISHED,
    NOT_TRANSLATED,
    RETURN,
    any_of,
    bits,
    connection,
    field,
    match,
    meta,
    prefix,
)
from tulle.host.nftables.nft import Rule
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.ipv6 import PREFIX, subnet_with_prefix

ROUTED, UNROUTED = "routed", "unrouted"
"""The nftables sets that store a ``Routed``, also for the next daemon."""
ROUTED_6, UNROUTED_6 = "routed6", "unrouted6"
"""The IPv6 addresses of the same containers."""
HOST_SOURCES = IPv4Network("169.254.64.0/18")
"""The addresses under which containers see hosts. The metadata of clouds have others."""
HOST_SOURCES_6 = IPv6Network((PREFIX[1 << 16], PREFIX.prefixlen + HOST_SOURCES.prefixlen))
ON_GWBRIDGE = match(meta("priority"), 0x74750000)
"""Match what containers of tulle networks send on docker_gwbridge: see ``containers.gwbridge_guard``. Unlike
a mark, a priority is not overwritten by other firewalls, and earlier versions ignore it."""
_SYN, _ACK = 0x02, 0x10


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
    """The networks whose gateway the host is, except the subnets ``without`` of them. Create it with
    ``of``."""

    networks: frozenset[IPv4Network] = frozenset()
    without: frozenset[IPv4Network] = frozenset()

    @classmethod
    def of(cls, networks: Iterable[IPv4Network], without: Iterable[IPv4Network]) -> "Routed":
        """For any networks, which may overlap."""
        return cls(frozenset(collapse_addresses(networks)), frozenset(collapse_addresses(without)))

    def sets(self) -> dict[str, Iterable[IPv4Network | IPv6Network]]:
        """The content of the nftables sets."""
        return {
            ROUTED: self.networks,
            UNROUTED: self.without,
            ROUTED_6: list(map(subnet_with_prefix, self.networks)),
            UNROUTED_6: list(map(subnet_with_prefix, self.without)),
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

    firewalld drops IPv6 packets whose source has a route through another interface, also by their mark. So
    neighbours that answer the host have a mark early, and replies from outside only after its rules.
    """
    arriving = [match(meta("iifname"), gateway.bridge), match(field("ether", "daddr"), gateway.mac)]
    begun, reply = (match(connection("direction"), direction) for direction in ("original", "reply"))
    given = [marks.give(where, marks.ROUTED) for where in (marks.CONNECTION, marks.PACKET)]
    rules: list[Rule] = [("marked", "replies", [reply, RETURN])]  # for speed: no later rule marks them
    # After a conntrack flush, a server may send first on a connection of Docker's proxy. The host's TCP stack
    # resets such a segment unless it has the connection.
    continues = match(bits(field("tcp", "flags"), _SYN | _ACK), _ACK)
    rules.append(("marked", "open connections of this host", [ON_GWBRIDGE, continues, IS_LOCAL, RETURN]))
    rules.append(("marked", f"only replies on {GWBRIDGE}", [ON_GWBRIDGE, NOT_ESTABLISHED, DROP]))
    for protocol, own, routed, unrouted in (
        ("ip", gateway.address, ROUTED, UNROUTED),
        ("ip6", RESOLVER_6, ROUTED_6, UNROUTED_6),
    ):
        source = field(protocol, "saddr")
        passing = [*arriving, match(field(protocol, "daddr"), str(own), "!=")]
        rules += [
            ("marked", "networks without a gateway", [match(source, f"@{unrouted}"), *passing, RETURN]),
            ("marked", "from containers", [*passing, match(source, f"@{routed}"), begun, *given, RETURN]),
        ]
    routed_connection = marks.has(marks.CONNECTION, marks.ROUTED)
    return [
        *rules,
        neighbour_rule(gateway),
        (
            "before_routing",
            "replies to containers",
            [
                match(meta("iifname"), gateway.bridge, "!="),
                routed_connection,
                marks.give(marks.PACKET, marks.ROUTED),
            ],
        ),
        (
            "answers",
            "replies of this host",
            [routed_connection, reply, marks.give(marks.PACKET, marks.ROUTED)],
        ),
    ]


def _forwarding(gateway: Gateway, uplinks: Sequence[str]) -> list[Rule]:
    leaving = [match(meta("iifname"), gateway.bridge), marks.has(marks.PACKET, marks.ROUTED)]
    to_bridge = match(meta("oifname"), gateway.bridge)
    bridges = [match(meta("oifkind"), "bridge")]
    if uplinks:
        bridges.append(match(meta("oifname"), any_of(uplinks), "!="))
    to_gwbridge = [match(meta("oifname"), GWBRIDGE), match(connection("direction"), "original")]
    rules: list[Rule] = [
        ("forward", "no routing between networks", [to_bridge, *leaving, DROP]),
        ("forward", f"only published ports on {GWBRIDGE}", [*to_gwbridge, *leaving, NOT_TRANSLATED, DROP]),
    ]
    for protocol, inside in (("ip", gateway.inside), ("ip6", PREFIX)):
        if inside is not None:
            to_containers = match(field(protocol, "daddr"), prefix(inside))
            rules.append(("forward", "no other route to containers", [to_containers, *leaving, DROP]))
    routed_connection = marks.has(marks.CONNECTION, marks.ROUTED)
    away = match(meta("oifname"), gateway.bridge, "!=")
    return [
        *rules,
        (
            "forward",
            f"other bridges than {', '.join(uplinks)}",
            [*bridges, *leaving, marks.give(marks.PACKET, marks.OTHER_BRIDGE)],
        ),
        ("postrouting", "routed connections", [routed_connection, away, MASQUERADE]),
    ]
