"""The rules in tulle's main nftables table that make the host the default gateway of container networks,
which gives them egress.

The containers' default gateway is the DNS server's address, which every host has on its own bridge. A
container's packet gets the mark ``ROUTED`` when it arrives there, and the reply gets the same mark from its
conntrack entry. `ip rule` entries route packets by their mark (``marks``), so the host needs no routes to
containers, and other machines cannot connect to them. A container's IPv6 address contains its IPv4 address,
so the same networks have egress over both IP versions.

The host does not forward from one container network to another. It does forward to the bridges of other
software's containers and VMs, where that software's rules decide. docker_gwbridge is an exception: its
containers belong to tulle networks, so only their published ports are reachable there.

Each rule is (chain, comment, expressions), and ``ruleset`` defines the chains. ``marked`` and
``before_routing`` are prerouting chains, before and after other firewalls' filters. ``answers`` is an output
chain.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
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
    Expression,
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
"""The source addresses of hosts' own connections to containers (``host_access``). No cloud has its metadata
service in this range.
"""
HOST_SOURCES_6 = IPv6Network((PREFIX[1 << 16], PREFIX.prefixlen + HOST_SOURCES.prefixlen))
"""The same for IPv6: a range of equal size inside the containers' prefix, from ``::1:0`` on."""
ON_GWBRIDGE = match(meta("priority"), 0x74750000)
"""Match the packets that tulle's containers send on docker_gwbridge. ``containers.gwbridge_guard`` tags them
with this priority instead of a mark, because other firewalls overwrite marks.
"""


@dataclass(frozen=True, slots=True)
class Gateway:
    """The containers' default gateway on this host: ``address`` on ``bridge``, which has the MAC address
    ``mac``.

    ``inside``: the address range of all containers.
    """

    bridge: str
    mac: str
    address: IPv4Address
    inside: IPv4Network | None = None


@dataclass(frozen=True, slots=True)
class Routed:
    """The container subnets whose default gateway is this host. Create it with ``of``.

    ``networks``: these subnets. ``without``: the parts of ``networks`` that get no egress.
    """

    networks: frozenset[IPv4Network] = frozenset()
    without: frozenset[IPv4Network] = frozenset()

    @classmethod
    def of(cls, networks: Iterable[IPv4Network], without: Iterable[IPv4Network]) -> Routed:
        """Create the value from subnets that may overlap, by merging them."""
        return cls(frozenset(collapsed(frozenset(networks))), frozenset(collapsed(frozenset(without))))

    def sets(self) -> dict[str, Iterable[IPv4Network | IPv6Network]]:
        """The content of the nftables sets."""
        return {
            EGRESS_SETS["ip"]: self.networks,
            NO_EGRESS_SETS["ip"]: self.without,
            EGRESS_SETS["ip6"]: list(map(subnet_with_prefix, self.networks)),
            NO_EGRESS_SETS["ip6"]: list(map(subnet_with_prefix, self.without)),
        }


NOBODY = Routed()
"""The host is the default gateway of no network."""


@lru_cache(maxsize=8)
def collapsed(networks: frozenset[IPv4Network]) -> tuple[IPv4Network, ...]:
    """The fewest networks with the same addresses, sorted. This is cached, because it is slow for a host's
    hundreds of networks, and one change of the firewall needs it many times."""
    return tuple(collapse_addresses(networks))


def routed_rules(gateway: Gateway | None, routed: Routed, uplinks: Sequence[str]) -> list[Rule]:
    """The firewall rules of the gateway; none without networks. ``uplinks``: bridges to the underlay."""
    if gateway is None or not routed.networks:
        return []
    return [*_marking(gateway), *_forwarding(gateway, uplinks)]


def neighbour_rule(gateway: Gateway) -> Rule:
    """Mark the neighbour advertisements of containers, which firewalld would drop: see ``_marking``."""
    arriving = _to_bridge_mac(gateway)
    neighbour = match(field("icmpv6", "type"), "nd-neighbor-advert")
    return "marked", "neighbours", [neighbour, *arriving, IS_LOCAL, marks.give(marks.PACKET, marks.ROUTED)]


def _to_bridge_mac(gateway: Gateway) -> list[Expression]:
    """Match the frames that containers send to the bridge's own MAC address. All others are only bridged."""
    return [match(meta("iifname"), gateway.bridge), match(field("ether", "daddr"), gateway.mac)]


def _marking(gateway: Gateway) -> list[Rule]:
    """Mark containers' packets and their replies ``ROUTED``.

    firewalld drops an IPv6 packet unless the route back to its source uses the incoming interface, and it
    looks that route up with the packet's mark. To pass this check, containers' neighbour advertisements get
    ``ROUTED`` before it (in ``marked``), but replies from outside only after it (in ``before_routing``).
    """
    arriving = _to_bridge_mac(gateway)
    mark_connection, mark_packet = (marks.give(on, marks.ROUTED) for on in (marks.CONNECTION, marks.PACKET))
    rules: list[Rule] = [("marked", "replies", [IS_REPLY, RETURN])]  # for speed: no later rule marks them
    # After a conntrack flush, a container's segment on an open connection with Docker's proxy looks like a
    # new connection. Letting it pass is safe: the host's TCP stack resets it if there is no such connection.
    rules.append(("marked", "open connections of this host", [ON_GWBRIDGE, IS_ACK, IS_LOCAL, RETURN]))
    rules.append(("marked", f"only replies on {GWBRIDGE}", [ON_GWBRIDGE, NOT_ESTABLISHED, DROP]))
    for protocol, gateway_ip in (("ip", gateway.address), ("ip6", RESOLVER_6)):
        source = field(protocol, "saddr")
        outbound = [*arriving, match(field(protocol, "daddr"), str(gateway_ip), "!=")]
        lacks_egress = match(source, f"@{NO_EGRESS_SETS[protocol]}")
        is_egress = match(source, f"@{EGRESS_SETS[protocol]}"), IS_REQUEST
        rules += [
            ("marked", "networks without a gateway", [lacks_egress, *outbound, RETURN]),
            ("marked", "from containers", [*outbound, *is_egress, mark_connection, mark_packet, RETURN]),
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
    """Drop packets to other container networks, mark those to other local bridges, and masquerade egress.

    The mark ``OTHER_BRIDGE`` replaces ``ROUTED``, so that the other bridge's firewall rules decide.
    """
    egress = [match(meta("iifname"), gateway.bridge), marks.has(marks.PACKET, marks.ROUTED)]
    to_bridge = match(meta("oifname"), gateway.bridge)
    to_local = [match(meta("oifkind"), "bridge")]  # to any bridge but an uplink
    if uplinks:
        to_local.append(match(meta("oifname"), any_of(uplinks), "!="))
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
        ("forward", f"other bridges than {', '.join(uplinks)}", [*to_local, *egress, mark_other_bridge]),
        ("postrouting", "routed connections", [routed_connection, outwards, MASQUERADE]),
    ]
