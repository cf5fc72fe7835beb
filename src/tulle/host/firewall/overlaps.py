"""Builds the nftables table for container networks whose subnets overlap. ``features/overlaps`` uses it.

Conntrack and the neighbour table know only IP addresses. If two containers with the same address both sent
packets through the host's IP stack, replies would reach the wrong container. So on each host, an address
belongs to one of the networks, and the table drops that source address from all others.

For example, containers on the networks A and B both have 10.1.0.2. If A owns that address on this host,
packets from B's container to the host are dropped. A rule recognizes a frame's network (``sent_on``) by the
network number in its MAC address. Each rule also exists for the container's IPv6 address (``with_prefix``).
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, ip_address
from typing import NamedTuple

from tulle.host.firewall import tables
from tulle.host.firewall.vpn import sent_on
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.conntrack import forget_addresses
from tulle.host.netlink.own_interfaces import bridge_index
from tulle.host.netlink.requests import Rtnl
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    IS_REPLY,
    IS_REQUEST,
    Expression,
    any_of,
    field,
    jump,
    match,
    meta,
    prefix,
)
from tulle.networks.ipv6 import PREFIX, subnet_with_prefix, with_prefix
from tulle.networks.mac_address import network_of

_CHAINS = (
    # Drops the source addresses that a network does not own. The next two chains jump here.
    nft.Chain("sources"),
    # Checks the frames for the bridge's own MAC address, before conntrack (priority -200) sees them.
    nft.Chain("arriving", "prerouting", "filter", -306),
    # Checks ICMPv6 for the host. Neighbour discovery is partly multicast, which ``arriving`` does not check.
    nft.Chain("announcements", "input", "filter", -306),
    # Drops what the host sends or forwards to an address whose owner is changing.
    nft.Chain("moving", "postrouting", "filter", 310),
)


class Sources(NamedTuple):
    """Which source addresses one network may use towards the host."""

    network: int  # its network number
    own: Collection[IPv4Address]  # allowed, even inside ``foreign_subnets``
    foreign: Collection[IPv4Address]  # dropped, because another network owns them
    foreign_subnets: Sequence[IPv4Network]  # dropped too: their addresses are another network's by default


def table(
    bridge: str, mac: str, networks: Sequence[Sources], moving: Collection[IPv4Address]
) -> list[nft.Command]:
    """The commands that replace the table; none if it would drop nothing. ``mac``: the bridge's address.

    ``moving``: the addresses whose owner is changing to another network. The host sends nothing to them,
    because its conntrack and neighbour entries may still refer to the previous owner (``forget_former``).
    """
    # Each rule is a tuple of its chain, a comment, and its expressions.
    rules = [rule for sources in networks for rule in _source_rules(sources)]
    if rules:
        from_bridge, check = match(meta("iifname"), bridge), jump("sources")
        to_host, is_icmpv6 = match(field("ether", "daddr"), mac), match(meta("l4proto"), "ipv6-icmp")
        rules += [
            ("arriving", "not bridged", [from_bridge, to_host, check]),
            ("announcements", "neighbour discovery", [from_bridge, is_icmpv6, check]),
        ]
    # Only tracked packets have a direction, so these rules spare bridged packets, which are untracked.
    for direction in (IS_REQUEST, IS_REPLY):
        leaving = [match(meta("oifname"), bridge), direction]
        rules += [("moving", "", [*leaving, matches, DROP]) for matches in _any_address("daddr", moving)]
    return tables.OVERLAPS.commands(_CHAINS, rules)


def _source_rules(sources: Sources) -> Iterator[nft.Rule]:
    foreign = _any_address("saddr", sources.foreign)
    for subnet in sources.foreign_subnets:
        foreign.append(match(field("ip", "saddr"), prefix(subnet)))
        foreign.append(match(field("ip6", "saddr"), prefix(subnet_with_prefix(subnet))))
    if sources.foreign_subnets:  # only a rule for a whole subnet could drop an own address
        for matches in _any_address("saddr", sources.own):
            yield "sources", "own addresses", [matches, sent_on(sources.network), ACCEPT]
    for matches in foreign:
        yield "sources", "addresses of another network", [matches, sent_on(sources.network), DROP]


def _any_address(name: str, addresses: Collection[IPv4Address]) -> list[Expression]:
    """For each IP version, the condition that the header field ``name`` has one of these addresses."""
    if not addresses:
        return []
    ipv4 = sorted(addresses)
    return [
        match(field("ip", name), any_of([str(address) for address in ipv4])),
        match(field("ip6", name), any_of([str(with_prefix(address)) for address in ipv4])),
    ]


def neighbours(bridge: str) -> set[tuple[IPv4Address, int]]:
    """The addresses in the bridge's neighbour table, each with its network's number. The shared network,
    number 0, is left out. Blocking.
    """
    with Rtnl() as rtnl:
        entries = list(rtnl.dump(netlink.list_neighbours(bridge_index(bridge))))
    found: set[tuple[IPv4Address, int]] = set()
    for entry in entries:
        address, mac = ip_address(entry.ip), entry.mac
        if mac and network_of(mac) and (address.version == 4 or address in PREFIX):
            ipv4 = IPv4Address(address.packed[-4:])  # a container's IPv6 address ends with its IPv4 address
            found.add((ipv4, network_of(mac)))
    return found


def forget_former(bridge: str, moved: Collection[IPv4Address], backends: Mapping[IPv4Address, str]) -> None:
    """Delete the conntrack entries and neighbour entries of addresses that have moved to another network.

    ``backends`` has the permanent neighbour entries of published ports: MAC addresses by IP address. These
    entries stay, because they were just set for the new owner. Blocking. Raises OSError.
    """
    index, outdated = bridge_index(bridge), [address for address in moved if address not in backends]
    with Rtnl() as rtnl:
        for address in outdated:
            rtnl.send([netlink.forget_neighbour(index, ip) for ip in (address, with_prefix(address))])
    forget_addresses([*moved, *map(with_prefix, moved)])
