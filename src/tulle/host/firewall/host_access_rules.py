"""Builds the nftables rules for connections between this host and containers. ``host_access`` explains why
they are needed.

The rules are in two tables, because each base chain slows all of the host's traffic. ``table`` builds
``tulle-host``, which has the addresses of all containers and only NAT chains. These see only the first packet
of a connection. ``rules`` returns the rules that every packet must pass, for existing chains of the main
table. Each rule is (chain, comment, expressions), and the base chains are:

    chain    table       hook         what these rules do there
    chosen   tulle-host  output       give a new connection to a container the mark ``OF_HOST``
    sent     main        output       give its packets the mark ``ROUTED``, which routes them to the bridge
    source   tulle-host  postrouting  apply SNAT to the connection
    leaving  main        postrouting  correct the source of IPv6 neighbour solicitations
    marked   main        prerouting   give ``ROUTED`` to the replies, and to requests for the host's services
    input    main        input        record other machines in the containers' range

``gateway.inside`` is the containers' address range. ``gateway.address`` and ``RESOLVER_6`` are their default
gateway, which is also the DNS server's address.
"""

import zlib
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import HOST_SOURCES, HOST_SOURCES_6, Gateway, neighbour_rule
from tulle.host.firewall.tables import HOST_ACCESS
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    HAS_SNAT,
    IS_REPLY,
    IS_REQUEST,
    NOT_TRANSLATED,
    RETURN,
    TCP_UDP,
    Expression,
    any_of,
    bits,
    connection,
    field,
    jump,
    match,
    meta,
    network_header,
    put,
    span,
    tracked_destination,
)
from tulle.networks.ipv6 import link_local_address

CONTAINERS = {4: "containers", 6: "containers6"}
"""The sets of ``tulle-host``, by IP version."""
ADMITTED, MACHINES = "admitted", "machines"
"""The sets in the main table: the containers that may reach the host's services, and the other machines that
have an address in the containers' range. ``status`` reports a container that takes such an address."""
_MACHINE_OPTIONS = {"flags": ["timeout", "dynamic"], "timeout": 7 * 24 * 3600, "size": 4096}
_TCP_RESET = 0x04
_IPV4_SOURCE = 96  # its offset in bits
_NAT = 0x30
"""The status bits of connections with SNAT or DNAT."""
_CHAINS = (
    nft.Chain("chosen", hook="output", kind="nat", priority=-110),
    nft.Chain("source", hook="postrouting", kind="nat", priority=98),
)
_OF_HOST = marks.has(marks.CONNECTION, marks.OF_HOST)
_NOT_OF_HOST = marks.has(marks.CONNECTION, marks.OF_HOST, "!=")
_SET_OF_HOST = marks.give(marks.CONNECTION, marks.OF_HOST)
_SET_ROUTED = marks.give(marks.PACKET, marks.ROUTED)


def table(gateway: Gateway, port: int, addresses: Sequence[IPv4Address | IPv6Address]) -> list[nft.Command]:
    """The commands that replace ``tulle-host``. ``addresses``: the containers that this host reaches.

    Connections to the mesh ``port`` and the VXLAN port after it are for other hosts, and are left alone.
    """
    # A hash of the bridge's MAC address chooses this host's own source address from ``HOST_SOURCES``.
    host_number = zlib.crc32(gateway.mac.encode()) % HOST_SOURCES.num_addresses
    tunnels = [match(field("th", "dport"), {"range": [port, port + 1]}), TCP_UDP]
    rules: list[nft.Rule] = [
        ("chosen", "other hosts", [*tunnels, RETURN]),
        ("source", "other traffic", [_NOT_OF_HOST, RETURN]),
    ]
    for protocol, sources, shared in _snat_sources(gateway):
        to_container = match(field(protocol, "daddr"), f"@{CONTAINERS[sources.version]}")
        is_unrouted = match(meta("oifname"), gateway.bridge, "!=")  # no plain route takes it to the bridge
        rules.append(("chosen", "to containers", [to_container, is_unrouted, _SET_OF_HOST]))
        # TCP gets this host's own link-local source. Otherwise two hosts with the same source port would
        # break each other's connections. Other protocols get the address that all hosts share.
        as_own = {"snat": {"family": protocol, "addr": str(sources[host_number])}}
        as_shared = {"snat": {"family": protocol, "addr": str(shared)}}
        rules += [
            ("source", "the address of this host", [to_container, match(meta("l4proto"), "tcp"), as_own]),
            ("source", "the address of this host", [to_container, as_shared]),
        ]
    sets = [
        nft.Set(name, f"ipv{version}_addr", [str(ip) for ip in addresses if ip.version == version])
        for version, name in CONTAINERS.items()
    ]
    return HOST_ACCESS.commands(_CHAINS, rules, sets)


def _snat_sources(gateway: Gateway) -> list[tuple[str, IPv4Network | IPv6Network, IPv4Address | IPv6Address]]:
    """For each IP version: its name in nftables, the range of the hosts' own source addresses for TCP, and
    the source address that all hosts share for other protocols.
    """
    return [("ip", HOST_SOURCES, gateway.address), ("ip6", HOST_SOURCES_6, RESOLVER_6)]


def sets(admitted: Iterable[str], machines: Sequence[Expression]) -> list[nft.Set]:
    """The sets that ``rules`` needs.

    ``admitted``: the containers that may reach the host's services. ``machines``: the set's current elements,
    each with its remaining timeout (``nft.expiring_address``).
    """
    return [
        nft.Set(ADMITTED, "ipv4_addr", sorted(admitted)),
        nft.Set(MACHINES, "ipv4_addr", machines, _MACHINE_OPTIONS),
    ]


def rules(gateway: Gateway, dns_ports: Sequence[int], can_rewrite: bool) -> Iterator[nft.Rule]:
    """The rules for the main table. They must be the first in their chains.

    ``dns_ports``: the DNS server's ports. ``can_rewrite``: the kernel lets nftables change packet headers.
    """
    # If another firewall has overwritten a connection's mark, the SNAT address still identifies it.
    yield "sent", "lost marks", [HAS_SNAT, _NOT_OF_HOST, jump("lost_host_marks")]
    for protocol, sources, shared in _snat_sources(gateway):
        seen_as = tracked_destination(protocol, "reply")  # the connection's source after SNAT
        yield "lost_host_marks", f"TCP over {protocol}", [match(seen_as, span(sources)), _SET_OF_HOST]
        from_gateway = [match(seen_as, str(shared)), NOT_TRANSLATED]  # without DNAT
        yield "lost_host_marks", f"other protocols over {protocol}", [*from_gateway, _SET_OF_HOST]
    yield "sent", "connections to containers", [*marks.SENT_BY_HOST, _SET_ROUTED]
    # A neighbour solicitation has the source of the waiting packet (``ndisc_solicit`` in Linux 6.12). Every
    # host has ``RESOLVER_6``, so a remote container would send the advertisement to its own host. Use the
    # bridge's link-local address as the source instead.
    sender, to_bridge = field("ip6", "saddr"), match(meta("oifname"), gateway.bridge)
    solicits = [
        to_bridge,
        match(sender, str(RESOLVER_6)),
        match(field("icmpv6", "type"), "nd-neighbor-solicit"),
    ]
    if can_rewrite:
        yield "leaving", "neighbours", [*solicits, put(sender, str(link_local_address(gateway.mac)))]
    yield neighbour_rule(gateway)
    arriving = match(meta("iifname"), gateway.bridge)
    # With this mark on a container's reply, the kernel's reverse-path check finds a route to the container.
    yield "marked", "for reverse path filters", [_OF_HOST, arriving, _SET_ROUTED]
    # Admitted containers reach the host's services at their default gateway. DNS has rules of its own.
    to_service = [
        match(field("ip", "daddr"), str(gateway.address)),
        arriving,
        match(field("ip", "saddr"), f"@{ADMITTED}"),
        IS_REQUEST,
        TCP_UDP,
        match(field("th", "dport"), any_of(dns_ports), "!="),
    ]
    routed = marks.give(marks.CONNECTION, marks.ROUTED), _SET_ROUTED
    yield "marked", "to services of this host", [*to_service, *routed]
    if gateway.inside is not None:
        yield from _machine_rules(gateway.bridge, gateway.inside)


def from_range(container_range: IPv4Network) -> Expression:
    """Match packets with an IPv4 source in the containers' range.

    For speed, the IP version is not tested, so an IPv6 packet may match by accident.
    """
    source = bits(network_header(_IPV4_SOURCE, 32), int(container_range.netmask))
    return match(source, int(container_range.network_address))


def _machine_rules(bridge: str, container_range: IPv4Network) -> Iterator[nft.Rule]:
    """Record other machines with an address in the containers' range, in the set ``MACHINES``.

    Only replies to this host are evidence. Other packets with such a source can be forged, or come from
    routed containers.
    """
    reply = [
        from_range(container_range),
        match(meta("nfproto"), "ipv4"),
        match(meta("iifname"), any_of([bridge, "lo"]), "!="),
        IS_REPLY,
        match(bits(connection("status"), _NAT), 0),
    ]
    is_reset = match(bits(field("tcp", "flags"), _TCP_RESET), _TCP_RESET)
    remember = {"set": {"op": "update", "elem": field("ip", "saddr"), "set": f"@{MACHINES}"}}
    yield "input", "replies from the range of the containers", [*reply, jump("from_range")]
    yield "from_range", "firewalls reject in the name of absent machines", [is_reset, RETURN]
    yield "from_range", "machines in the range of the containers", [remember]
