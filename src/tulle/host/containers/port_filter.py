"""Applies a container's allow rules on its networks of other drivers, such as a Docker bridge or macvlan.

That includes the clients of Docker's ``ports`` and Podman's ``-p``, which the engine forwards to one of its
own bridges, such as ``docker_gwbridge``. None of these packets pass the checks at the tulle veth, so an
nftables table in the container checks them. It needs no daemon, is safe from the host's firewall tools, and
ends with the container.

The other containers on a bridge are admitted by their name or address. All other senders are ``outside``.
"""

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from ipaddress import IPv4Interface, IPv6Interface

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.interfaces import has_ipv6
from tulle.host.netlink.links import link_at, list_links
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    IS_REPLY,
    NOT_ESTABLISHED,
    Expression,
    field,
    goto,
    match,
    meta,
    prefix,
    transport,
)
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.port_ranges import PortRange, PortRanges
from tulle.resources.policy import OtherAccess, Rule, is_for_outside

TABLE = "tulle-allow"
_ARRIVING = nft.Chain("prerouting", "prerouting", "filter", -150)
"""After connection tracking, and before any DNAT, so that packets still have Docker's destination."""
_NEW, _HOST, _CLIENTS, _OUTSIDE = map(nft.Chain, ("new", "host", "clients", "outside"))
_LOOPBACK_INDEX = 1
_RESET: Expression = {"reject": {"type": "tcp reset"}}
_ECHO_REQUESTS = {"icmp": 8, "ipv6-icmp": 128}
_ICMP_TYPE = transport(0, 8)
_ENGINE_INTERFACES = "eth*"
_SUBINTERFACE_KINDS = "macvlan", "ipvlan"
_IS_IPV4 = match(meta("nfproto"), "ipv4")


def hold(ports: PortRanges | None) -> None:
    """Drop all new connections to these ports, or to any, so that clients retry until the rules are known.

    The calling thread is in the container. Raises OSError.
    """
    selected = [[]] if ports is None else map(_to, ports)
    _write([(_NEW.name, "rules are not known yet", [*to_ports, DROP]) for to_ports in selected])


def apply(host: Rtnl, inside: Rtnl, access: OtherAccess, tulle_bridge: str) -> None:
    """Admit only the clients of ``access``. The calling thread is in the container. Raises OSError."""
    rules: list[nft.Rule] = []
    unchecked: list[nft.Rule] = []
    neighbourhoods: list[list[Expression]] = []
    for link in list_links(inside):
        on_link, bridge = match(meta("iif"), link.index), _bridge_of(host, link)
        if bridge.name == tulle_bridge if bridge is not None else not _is_of_engine(link):
            unchecked.append((_NEW.name, "tulle's or the container's own", [on_link, ACCEPT]))
            continue
        gateways = _addresses_of(host, bridge.index) if bridge is not None else []
        arrivals = [(on_link, gateways)]
        # ``port_redirect`` moves the packets of this bridge to tulle's interface, so match their destination.
        if bridge is not None and bridge.name == GWBRIDGE:
            ipv4 = [gateway for gateway in gateways if gateway.version == 4]
            arrivals += ((match(field("ip", "daddr"), own), ipv4) for own in _local_addresses(inside, link))
        for arrives, hosts in arrivals:
            for gateway in hosts:
                source = field("ip" if gateway.version == 4 else "ip6", "saddr")
                # Docker's proxy connects from the gateway for any client, so no address rule may match that.
                from_host = [arrives, match(source, str(gateway.ip))]
                rules.append((_NEW.name, "the host", [*from_host, goto(_HOST.name)]))
                neighbourhoods.append([arrives, match(source, prefix(gateway.network))])
            rules.append((_NEW.name, "another driver", [arrives, goto(_CLIENTS.name)]))
    rules += unchecked
    # `docker network connect` can add a network, even while the daemon is down, and with any interface name.
    # The container's own tunnels and bridges have other kinds, so they stay open.
    later = [match(meta("iifkind"), kind) for kind in ("veth", *_SUBINTERFACE_KINDS)]
    later.append(match(meta("iifname"), _ENGINE_INTERFACES))
    rules += ((_NEW.name, "a later network", [arrives, DROP]) for arrives in later)

    rules += ((_HOST.name, "loopback ports", [*_to(ports), ACCEPT]) for ports in access.loopback_ports)
    rules.append((_HOST.name, "", [goto(_OUTSIDE.name)]))

    for address, mac, naming in access.neighbours:
        # The MAC address tells it from a later container with its address, and is all that is known for IPv6.
        has_mac = [match(field("ether", "saddr"), mac)] if mac else []
        senders = [[*has_mac, match(field("ip", "saddr"), address)]] if address else []
        senders += [[match(meta("nfproto"), "ipv6"), *has_mac]] if mac else []
        rules += (each for sender in senders for each in _admit(_CLIENTS, sender, naming))
    for rule in access.rules:
        if (subnet := rule.subnet) is not None:
            sender = match(field("ip", "saddr"), prefix(subnet)) if subnet.prefixlen else _IS_IPV4
            rules += _admit(_CLIENTS, [sender], [rule])
    # No reset: a container that has only just started retries until the table has its address.
    rules += ((_CLIENTS.name, "other containers", [*sender, DROP]) for sender in neighbourhoods)
    rules.append((_CLIENTS.name, "", [goto(_OUTSIDE.name)]))

    rules += _admit(_OUTSIDE, [], filter(is_for_outside, access.rules))
    if nft.can_reject():
        rules.append((_OUTSIDE.name, "", [match(meta("l4proto"), "tcp"), _RESET]))
    _write([*rules, (_OUTSIDE.name, "", [DROP])])


def _admit(chain: nft.Chain, sender: list[Expression], rules: Iterable[Rule]) -> Iterator[nft.Rule]:
    """Accept a sender at the ports of these rules. A sender that may use a port may also ping."""
    uses: list[list[Expression]] = []
    for rule in rules:
        protocols = [rule.protocol] if rule.protocol else ["tcp", "udp"]
        ranges = (PortRange(protocol, rule.ports[0], rule.ports[-1]) for protocol in protocols)
        uses += map(_to, ranges) if rule.ports else [[]]
    uses += [[match(meta("l4proto"), protocol)] for protocol in _ECHO_REQUESTS] if uses else []
    return ((chain.name, "", [*sender, *use, ACCEPT]) for use in uses)


def remove() -> None:
    """The calling thread is in the container. Raises OSError."""
    if nft.exists(TABLE):
        nft.apply_here(nft.removal(TABLE))


def _write(rules: list[nft.Rule]) -> None:
    """As at the tulle veth, an established TCP connection outlasts its rule, and a UDP flow does not."""
    is_tcp = match(meta("l4proto"), "tcp")
    arriving: list[nft.Rule] = [
        (_ARRIVING.name, "from the container", [match(meta("iif"), _LOOPBACK_INDEX), ACCEPT]),
        (_ARRIVING.name, "replies", [IS_REPLY, ACCEPT]),
        (_ARRIVING.name, "new connections", [is_tcp, NOT_ESTABLISHED, goto(_NEW.name)]),
        (_ARRIVING.name, "established connections", [is_tcp, ACCEPT]),
        *(
            (
                _ARRIVING.name,
                "errors and neighbour discovery",
                [match(meta("l4proto"), protocol), match(_ICMP_TYPE, ping, "!="), ACCEPT],
            )
            for protocol, ping in _ECHO_REQUESTS.items()
        ),
        (_ARRIVING.name, "multicast queries", [match(meta("l4proto"), "igmp"), ACCEPT]),
        (_ARRIVING.name, "other protocols", [goto(_NEW.name)]),
    ]
    # After a deletion, the kernel waits for an RCU grace period, and with it the container's start.
    removal = nft.removal(TABLE) if nft.exists(TABLE) else []
    contents = nft.contents(TABLE, [_ARRIVING, _NEW, _HOST, _CLIENTS, _OUTSIDE], [*arriving, *rules])
    nft.apply_here([*removal, nft.table("add", TABLE), *contents])


def _to(ports: PortRange) -> list[Expression]:
    numbers = {"range": [ports.first, ports.last]}
    return [match(meta("l4proto"), ports.protocol), match(field("th", "dport"), numbers)]


def _bridge_of(host: Rtnl, link: Link) -> Link | None:
    """The host's bridge to which an interface of the container is connected."""
    veth = link_at(host, link.peer) if link.kind == "veth" and link.peer_namespace is not None else None
    return link_at(host, veth.master) if veth and veth.master and veth.peer == link.index else None


def _is_of_engine(link: Link) -> bool:
    """Whether an interface without a bridge on the host is a network, unlike the container's own tunnels."""
    return link.kind in _SUBINTERFACE_KINDS or fnmatchcase(link.name, _ENGINE_INTERFACES)


def _local_addresses(inside: Rtnl, link: Link) -> list[str]:
    """The IPv4 addresses of an interface, from its local routes, which a hidden address has too."""
    routes = inside.dump(netlink.list_routes(netlink.LOCAL_TABLE, link.index, netlink.FAMILY[4]))
    return [route.destination for route in routes if route.type == netlink.LOCAL]


def _addresses_of(host: Rtnl, index: int) -> list[IPv4Interface | IPv6Interface]:
    ipv6 = host.dump(netlink.list_ipv6_addresses(index)) if has_ipv6() else []
    return [*host.ipv4_addresses(index), *(each.interface for each in ipv6)]
