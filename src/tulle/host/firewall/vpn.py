"""Builds the nftables table of a VPN endpoint, which limits each VPN client to its container network.

The table marks the packets that are allowed, and ``wireguard_rules`` drops the unmarked ones. WireGuard
itself checks the source address of each client. The chains are:

- ``passing`` gives the marks. ``PUBLISHED``, which the packets of published ports have too, lets a packet be
  forwarded. ``FOR_HOST`` lets it reach DNS.
- ``arriving`` calls ``passing`` for each packet.
- ``forward`` calls it again if another firewall has overwritten the mark since.
- ``names`` DNATs the clients' DNS queries to the daemon.

Except for these queries, connections are not tracked. So no NAT rule changes their addresses, and they
survive when a client fails over to another host as its VPN endpoint.

Subnets can overlap, so a container's network is recognized by its MAC address. On an isolated network, the
MAC address begins with ``PREFIX`` and the network number. All MAC addresses without ``PREFIX`` belong to the
shared network.

Each rule is a tuple of its chain, its comment ("" for none) and its expressions.
"""

from collections.abc import Collection, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from typing import NamedTuple

from tulle.host.firewall import marks
from tulle.host.firewall.tables import CLIENTS
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    NOTRACK,
    RETURN,
    TCP_UDP,
    UNTRACKED,
    Expression,
    any_of,
    field,
    jump,
    match,
    meta,
    prefix,
)
from tulle.networks.ipv6 import subnet_with_prefix, with_prefix
from tulle.networks.mac_address import PREFIX

_CHAINS = (
    nft.Chain("passing"),
    nft.Chain("arriving", "prerouting", "filter", -301),  # before connection tracking
    nft.Chain("names", "prerouting", "nat", -102),  # before the port mappings of others
    nft.Chain("forward", "forward", "filter", -6),  # after the mangle table, which may change marks
)
_DNS = 53


class Segment(NamedTuple):
    """What a group of clients may reach: ``subnet`` on the container network with this ``number``.

    ``others``: the overlapping ranges of other networks. They must be excluded, because the host reaches its
    containers on all networks, and would deliver a client's packets there too.
    """

    number: int
    subnet: IPv4Network
    others: tuple[IPv4Network, ...] = ()


def dns_address(subnet: IPv4Network) -> IPv4Address:
    """The DNS server's address for the clients of a subnet.

    No container has the subnet's first address, and clients need no further route for it.
    """
    return subnet.network_address


def table(
    clients: Mapping[Segment, Collection[IPv4Address]], device: str, bridge: str, dns: tuple[str, int] | None
) -> list[nft.Command]:
    """The commands that replace the table; empty without clients.

    ``device``: the WireGuard device. ``dns``: the address and port of the daemon's DNS server, if it has one.
    """
    rules = [
        rule for segment in sorted(clients) for rule in _rules(segment, clients[segment], device, bridge, dns)
    ]
    # ``passing`` makes a packet untracked when it gives the mark, and that survives an overwritten mark.
    has_lost_mark = [marks.has(marks.PACKET, marks.PUBLISHED, "!="), UNTRACKED]
    hooks: list[nft.Rule] = [("arriving", "", [jump("passing")])]
    hooks += [
        ("forward", "lost marks", [match(meta(key), device), *has_lost_mark, jump("passing")])
        for key in ("iifname", "oifname")
    ]
    return CLIENTS.commands(_CHAINS, [*rules, *hooks]) if rules else []


def _rules(
    segment: Segment,
    addresses: Collection[IPv4Address],
    device: str,
    bridge: str,
    dns: tuple[str, int] | None,
) -> list[nft.Rule]:
    """The rules for the VPN clients with these ``addresses``: first DNS, then IPv4 and IPv6 traffic."""
    server, number = str(dns_address(segment.subnet)), segment.number
    # Each IPv6 address or subnet is the IPv4 one with tulle's IPv6 prefix.
    ipv4, ipv6 = sorted(map(str, addresses)), sorted(str(with_prefix(address)) for address in addresses)
    subnet_6, others_6 = subnet_with_prefix(segment.subnet), list(map(subnet_with_prefix, segment.others))
    from_ipv4 = [match(meta("iifname"), device), match(field("ip", "saddr"), any_of(ipv4))]
    to_server = [*from_ipv4, match(field("ip", "daddr"), server)]
    rules: list[nft.Rule] = []
    if dns is not None:
        query = [*to_server, TCP_UDP, match(field("th", "dport"), _DNS)]
        rules += [
            ("passing", "", [*query, marks.give(marks.PACKET, marks.FOR_HOST)]),
            ("names", "", [*query, {"dnat": {"family": "ip", "addr": dns[0], "port": dns[1]}}]),
        ]
    return [
        *rules,
        ("passing", "", [*to_server, RETURN]),  # ``server`` is in the subnet: skip the marks below
        *_passing("ip", ipv4, segment.subnet, segment.others, number, device, bridge),
        *_passing("ip6", ipv6, subnet_6, others_6, number, device, bridge),
    ]


def _passing(
    protocol: str,
    addresses: Sequence[str],
    subnet: IPv4Network | IPv6Network,
    others: Sequence[IPv4Network | IPv6Network],
    network: int,
    device: str,
    bridge: str,
) -> list[nft.Rule]:
    """Mark the packets of one IP version between these clients and their network.

    ``protocol`` is "ip" or "ip6", and ``network`` the network number. For ``others``, see ``Segment``.
    """
    source, destination, inside = field(protocol, "saddr"), field(protocol, "daddr"), prefix(subnet)
    from_clients = [match(meta("iifname"), device), match(source, any_of(addresses))]
    to_clients = [match(meta("iifname"), bridge), match(destination, any_of(addresses))]
    allow: list[Expression] = [marks.give(marks.PACKET, marks.PUBLISHED), NOTRACK]
    return [
        *(("passing", "", [*from_clients, match(destination, prefix(other)), RETURN]) for other in others),
        ("passing", "", [*from_clients, match(destination, inside), *allow]),
        ("passing", "", [*to_clients, match(source, inside), sent_on(network), *allow]),
    ]


def sent_on_isolated_network() -> Expression:
    """Match the frames of all isolated networks, by their source MAC address.

    The range leaves out network number 0. The shared network has one such address with ``PREFIX``: other
    hosts use it as the source when they forward the packets of their external clients.
    """
    first = PREFIX + b"\0\1" + b"\0\0"  # network number 1, and its first container
    last = PREFIX + b"\xff\xff" + b"\xff\xff"
    return match(field("ether", "saddr"), {"range": [first.hex(":"), last.hex(":")]})


def sent_on(network: int) -> Expression:
    """Match the frames of the network with this number, by their source MAC address.

    A container on another network can forge this network's IP addresses, but not its number.
    """
    if network == 0:  # the shared network has no prefix of its own
        return _source_mac_starts(PREFIX, "!=")
    return _source_mac_starts(PREFIX + network.to_bytes(2, "big"), "==")


def _source_mac_starts(start: bytes, operator: str) -> Expression:
    """Compare the first bytes of the source MAC address with ``start``."""
    mask = (b"\xff" * len(start)).ljust(6, b"\0")
    return match({"&": [field("ether", "saddr"), mask.hex(":")]}, start.ljust(6, b"\0").hex(":"), operator)
