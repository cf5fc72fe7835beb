"""Applies a container's allow rules to the clients of Docker's ``ports``, and of Podman's ``-p``.

The engine forwards these clients to an interface on one of its own bridges, such as ``docker_gwbridge``, so
they do not pass the checks at the tulle veth. An nftables table in the container checks them instead. It
needs no daemon, is safe from the host's firewall tools, and ends with the container.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, IPv6Interface, ip_address
from typing import NamedTuple

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.interfaces import has_ipv6
from tulle.host.netlink.links import link_at, list_links
from tulle.host.netlink.requests import Rtnl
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
)
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.port_ranges import PortRange, PortRanges
from tulle.resources.policy import PortAccess

TABLE = "tulle-allow"
_ARRIVING = nft.Chain("prerouting", "prerouting", "filter", -150)
"""After connection tracking, and before any DNAT, so that packets still have Docker's destination."""
_NEW, _CLIENTS, _REFUSE = nft.Chain("new"), nft.Chain("clients"), nft.Chain("refuse")
_LOOPBACK_INDEX = 1
_RESET: Expression = {"reject": {"type": "tcp reset"}}


class _BridgeAddress(NamedTuple):
    """A container's address on one of Docker's bridges, and the host's address there."""

    own: IPv4Address | IPv6Address
    host: IPv4Interface | IPv6Interface
    bridge: str


def hold(ports: PortRanges) -> None:
    """Drop all new connections to these ports, so that clients retry until the rules are known.

    The calling thread is in the container. Raises OSError.
    """
    _write([(_NEW.name, "rules are not known yet", [*_to(each), DROP]) for each in ports])


def apply(host: Rtnl, inside: Rtnl, access: PortAccess, tulle_bridge: str) -> None:
    """Admit only the clients of ``access``. The calling thread is in the container. Raises OSError."""
    rules: list[nft.Rule] = []
    known_links = list_links(inside)  # first, so that all of them have their addresses examined
    for own, gateway, bridge in _bridge_addresses(host, inside, tulle_bridge):
        protocol = "ip" if own.version == 4 else "ip6"
        to_own, source = match(field(protocol, "daddr"), str(own)), field(protocol, "saddr")
        # Docker's proxy connects from the gateway for any client, so no address rule may match that.
        rules.append(
            (_NEW.name, "Docker's proxy", [to_own, match(source, str(gateway.ip)), goto(_REFUSE.name)])
        )
        if bridge != GWBRIDGE:
            neighbour = match(source, prefix(gateway.network))
            rules.append((_NEW.name, "containers on that bridge", [to_own, neighbour, ACCEPT]))
        rules.append((_NEW.name, "Docker's ports", [to_own, goto(_CLIENTS.name)]))
    # `docker network connect` can move the ports to a new bridge, even while the daemon is down.
    rules += ((_NEW.name, "known", [match(meta("iif"), link.index), ACCEPT]) for link in known_links)
    by_docker = match(meta("iifname"), "eth*")
    rules += ((_NEW.name, "a later network", [by_docker, *_to(ports), DROP]) for ports in access.restricted)
    for subnet, ports in access.allowed:
        rules.append((_CLIENTS.name, "", [match(field("ip", "saddr"), prefix(subnet)), *_to(ports), ACCEPT]))
    rules.append((_CLIENTS.name, "", [goto(_REFUSE.name)]))
    for ports in access.restricted:
        refusal = _RESET if ports.protocol == "tcp" and nft.can_reject() else DROP
        rules.append((_REFUSE.name, "", [*_to(ports), refusal]))
    _write(rules)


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
        (_ARRIVING.name, "other protocols", [goto(_NEW.name)]),
    ]
    # After a deletion, the kernel waits for an RCU grace period, and with it the container's start.
    removal = nft.removal(TABLE) if nft.exists(TABLE) else []
    contents = nft.contents(TABLE, [_ARRIVING, _NEW, _CLIENTS, _REFUSE], [*arriving, *rules])
    nft.apply_here([*removal, nft.table("add", TABLE), *contents])


def _to(ports: PortRange) -> list[Expression]:
    numbers = {"range": [ports.first, ports.last]}
    return [match(meta("l4proto"), ports.protocol), match(field("th", "dport"), numbers)]


def _bridge_addresses(host: Rtnl, inside: Rtnl, tulle_bridge: str) -> Iterator[_BridgeAddress]:
    """The container's own addresses come from its local routes, which a hidden address has too."""
    versions = (4, 6) if has_ipv6() else (4,)
    for link in list_links(inside, "veth"):
        veth = link_at(host, link.peer)
        bridge = link_at(host, veth.master) if veth and veth.master and veth.peer == link.index else None
        if bridge is None or bridge.name == tulle_bridge:
            continue
        gateways = _addresses_of(host, bridge.index, 6 in versions)
        for version in versions:
            routes = inside.dump(
                netlink.list_routes(netlink.LOCAL_TABLE, link.index, netlink.FAMILY[version])
            )
            local = (ip_address(route.destination) for route in routes if route.type == netlink.LOCAL)
            for own in local:
                yield from (_BridgeAddress(own, at, bridge.name) for at in gateways if own in at.network)


def _addresses_of(host: Rtnl, index: int, with_ipv6: bool) -> list[IPv4Interface | IPv6Interface]:
    ipv6 = host.dump(netlink.list_ipv6_addresses(index)) if with_ipv6 else []
    return [
        *host.ipv4_addresses(index),
        *(each.interface for each in ipv6),
    ]
