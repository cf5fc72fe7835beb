"""Applies a container's allow rules on its networks of other drivers, such as a Docker bridge or macvlan.

That includes the clients of Docker's ``ports`` and Podman's ``-p``, which the engine forwards to one of its
own bridges, such as ``docker_gwbridge``. None of these packets pass the checks at the tulle veth, so an
nftables table in the container checks them. It needs no daemon, is safe from the host's firewall tools, and
ends with the container.

Replies and established TCP connections are always accepted. Other packets pass these chains:

- ``new`` sorts them by interface. It accepts those from tulle's interfaces and the container's own tunnels.
- ``host`` is for the host's own address on a bridge. It accepts the ports that are bound to loopback.
- ``clients`` is for other senders. The other containers on a bridge pass only if an allow rule has their
  name or address.
- ``outside`` gets the remaining senders from both chains, and applies the allow rules for ``outside``.

A ``Rule`` is an allow rule. An ``nft.Rule`` is a chain's name, a comment and a list of expressions. All
expressions of a list must match, so an empty list matches every packet.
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
_ECHO_REQUESTS = {"icmp": 8, "ipv6-icmp": 128}  # the ICMP type of a ping, by protocol
_ICMP_TYPE = transport(0, 8)  # the first 8 bits of the ICMP header
_ENGINE_INTERFACES = "eth*"
_OWN_VETHS = "veth*", "cali*", "lxc*"
"""How Docker, the CNI plugins, Calico and Cilium name their host-side veths, if they run in the container."""
_SUBINTERFACE_KINDS = "macvlan", "ipvlan"
_IS_IPV4 = match(meta("nfproto"), "ipv4")


def hold(ports: PortRanges | None) -> None:
    """Drop new connections to these ports (None: to all), so that clients retry until the rules are known.

    The calling thread is in the container. Raises OSError.
    """
    selected = [[]] if ports is None else map(_to, ports)
    _write([(_NEW.name, "rules are not known yet", [*to_ports, DROP]) for to_ports in selected])


def apply(host: Rtnl, inside: Rtnl, access: OtherAccess, tulle_bridge: str) -> None:
    """Admit only the clients that ``access`` allows. Raises OSError.

    The calling thread is in the container. ``host`` and ``inside`` are netlink sockets on the host and there.
    """
    new, from_bridge_subnets = _new_chain(host, inside, tulle_bridge)
    _write(
        [*new, *_host_chain(access), *_clients_chain(access, from_bridge_subnets), *_outside_chain(access)]
    )


def _new_chain(host: Rtnl, inside: Rtnl, tulle_bridge: str) -> tuple[list[nft.Rule], list[list[Expression]]]:
    """The rules of the chain ``new``, and for each bridge the expressions that match its other containers."""
    rules: list[nft.Rule] = []
    unchecked: list[nft.Rule] = []
    from_bridge_subnets: list[list[Expression]] = []
    for link in list_links(inside):
        bridge = _bridge_of(host, link)
        is_of_tulle = bridge is not None and bridge.name == tulle_bridge
        is_containers_own = bridge is None and not _is_of_engine(link)
        if is_of_tulle or is_containers_own:
            on_link = match(meta("iif"), link.index)
            unchecked.append((_NEW.name, "tulle's or the container's own", [on_link, ACCEPT]))
            continue
        for arrives, gateways in _arrivals(host, inside, link, bridge):
            for gateway in gateways:
                source = field("ip" if gateway.version == 4 else "ip6", "saddr")
                # Docker's proxy connects from the gateway for any client, so no address rule may match that.
                from_host = [arrives, match(source, str(gateway.ip))]
                rules.append((_NEW.name, "the host", [*from_host, goto(_HOST.name)]))
                from_bridge_subnets.append([arrives, match(source, prefix(gateway.network))])
            rules.append((_NEW.name, "another driver", [arrives, goto(_CLIENTS.name)]))
    rules += unchecked  # after the checks, because redirected packets arrive on tulle's interface too
    # Close the interfaces that `docker network connect` adds later, even while the daemon is down. They can
    # have any name, so match their kind too. The container's own tunnels and bridges have other kinds.
    # Only its name distinguishes a new veth of the container's own. With an unusual name, it is closed until
    # the next check accepts it.
    is_not_own = [match(meta("iifname"), pattern, "!=") for pattern in _OWN_VETHS]
    later = [[match(meta("iifkind"), "veth"), *is_not_own], [match(meta("iifname"), _ENGINE_INTERFACES)]]
    later += ([match(meta("iifkind"), kind)] for kind in _SUBINTERFACE_KINDS)
    rules += ((_NEW.name, "a later network", [*arrives, DROP]) for arrives in later)
    return rules, from_bridge_subnets


def _arrivals(
    host: Rtnl, inside: Rtnl, link: Link, bridge: Link | None
) -> list[tuple[Expression, list[IPv4Interface | IPv6Interface]]]:
    """The expressions that recognize packets from the network of ``link``, an interface of another driver.

    Each comes with the *gateways*: the host's addresses on that network's ``bridge``, if it has one.
    """
    gateways = _addresses_of(host, bridge.index) if bridge is not None else []
    arrivals = [(match(meta("iif"), link.index), gateways)]
    # ``port_redirect`` moves the packets of this bridge to tulle's interface, so match their destination.
    if bridge is not None and bridge.name == GWBRIDGE:
        ipv4 = [gateway for gateway in gateways if gateway.version == 4]
        arrivals += ((match(field("ip", "daddr"), own), ipv4) for own in _local_addresses(inside, link))
    return arrivals


def _host_chain(access: OtherAccess) -> Iterator[nft.Rule]:
    for ports in access.loopback_ports:
        yield _HOST.name, "loopback ports", [*_to(ports), ACCEPT]
    yield _HOST.name, "", [goto(_OUTSIDE.name)]


def _clients_chain(access: OtherAccess, from_bridge_subnets: list[list[Expression]]) -> list[nft.Rule]:
    """Admit the containers that an allow rule names, and then the allowed subnets. Drop other containers."""
    rules: list[nft.Rule] = []
    for address, mac, its_rules in access.neighbours:  # the containers that allow rules name
        # The MAC address tells this container from a later one with the same IP address. For IPv6, only the
        # MAC address is known.
        has_mac = [match(field("ether", "saddr"), mac)] if mac else []
        if address:
            rules += _admit(_CLIENTS, [*has_mac, match(field("ip", "saddr"), address)], its_rules)
        if mac:
            rules += _admit(_CLIENTS, [match(meta("nfproto"), "ipv6"), *has_mac], its_rules)
    for rule in access.rules:
        if (subnet := rule.subnet) is not None:
            is_any_address = subnet.prefixlen == 0
            sender = _IS_IPV4 if is_any_address else match(field("ip", "saddr"), prefix(subnet))
            rules += _admit(_CLIENTS, [sender], [rule])
    # Drop without a reset, so that a container that has just started retries until the table has its address.
    rules += ((_CLIENTS.name, "other containers", [*sender, DROP]) for sender in from_bridge_subnets)
    rules.append((_CLIENTS.name, "", [goto(_OUTSIDE.name)]))
    return rules


def _outside_chain(access: OtherAccess) -> Iterator[nft.Rule]:
    yield from _admit(_OUTSIDE, [], filter(is_for_outside, access.rules))
    if nft.can_reject():
        yield _OUTSIDE.name, "", [match(meta("l4proto"), "tcp"), _RESET]
    yield _OUTSIDE.name, "", [DROP]


def _admit(chain: nft.Chain, sender: list[Expression], rules: Iterable[Rule]) -> Iterator[nft.Rule]:
    """Accept a sender at the ports of these rules. A sender that may use a port may also ping."""
    uses: list[list[Expression]] = []  # each entry matches one kind of allowed traffic
    for rule in rules:
        if not rule.ports:
            uses.append([])  # all traffic
            continue
        protocols = [rule.protocol] if rule.protocol else ["tcp", "udp"]
        ranges = (PortRange(protocol, rule.ports[0], rule.ports[-1]) for protocol in protocols)
        uses += map(_to, ranges)
    if uses:
        uses += [[match(meta("l4proto"), protocol)] for protocol in _ECHO_REQUESTS]
    return ((chain.name, "", [*sender, *use, ACCEPT]) for use in uses)


def remove() -> None:
    """Remove the table. The calling thread is in the container. Raises OSError."""
    if nft.exists(TABLE):
        nft.apply_here(nft.removal(TABLE))


def _write(rules: list[nft.Rule]) -> None:
    """Replace the table by these rules, and a first chain that selects the packets for them.

    As at the tulle veth, an established TCP connection outlasts its allow rule, and a UDP flow does not.
    """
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
    # Delete only an existing table: a deletion waits for an RCU grace period, which delays the container.
    removal = nft.removal(TABLE) if nft.exists(TABLE) else []
    contents = nft.contents(TABLE, [_ARRIVING, _NEW, _HOST, _CLIENTS, _OUTSIDE], [*arriving, *rules])
    nft.apply_here([*removal, nft.table("add", TABLE), *contents])


def _to(ports: PortRange) -> list[Expression]:
    numbers = {"range": [ports.first, ports.last]}
    return [match(meta("l4proto"), ports.protocol), match(field("th", "dport"), numbers)]


def _bridge_of(host: Rtnl, link: Link) -> Link | None:
    """The host's bridge to which an interface of the container is connected."""
    veth = link_at(host, link.peer) if link.kind == "veth" and link.peer_namespace is not None else None
    # ``link.peer`` may be an index in another namespace than the host's, so check that the veth points back.
    return link_at(host, veth.master) if veth and veth.master and veth.peer == link.index else None


def _is_of_engine(link: Link) -> bool:
    """Whether the engine made this interface, which is on no bridge. If not, it is the container's own."""
    return link.kind in _SUBINTERFACE_KINDS or fnmatchcase(link.name, _ENGINE_INTERFACES)


def _local_addresses(inside: Rtnl, link: Link) -> list[str]:
    """An interface's IPv4 addresses, from its local routes. ``hidden_address`` deletes an address from the
    interface, and leaves only such a route.
    """
    routes = inside.dump(netlink.list_routes(netlink.LOCAL_TABLE, link.index, netlink.FAMILY[4]))
    return [route.destination for route in routes if route.type == netlink.LOCAL]


def _addresses_of(host: Rtnl, index: int) -> list[IPv4Interface | IPv6Interface]:
    ipv6 = host.dump(netlink.list_ipv6_addresses(index)) if has_ipv6() else []
    return [*host.ipv4_addresses(index), *(each.interface for each in ipv6)]
