"""Infers which hosts are in this host's site, so that these hosts keep links among themselves, which survive
a failure of the site's uplink.

Hosts are in one site if they announce the same subnet, or if other hosts see them at the same NAT router.
Usually both rules give the same hosts. They differ if a site has several subnets, or if two sites use the
same subnet.

A host's address book entry has three kinds of addresses: ``announced`` are its own, ``dialled`` are where
others have connected to it, and ``guessed`` are the sources of its connections. Each kind is a tuple of
(IP address, port) pairs, the latest first. ``subnet`` is the subnet of its first announced address, or "".
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import ip_address, ip_network

from tulle.mesh.mesh_events import Address, HostAddresses
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS

_PRIVATE = "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"
"""``ipaddress``'s own ``is_private`` would include loopback and link-local addresses, and lacks carrier-grade
NAT."""


def sites_of(host: PeerName, entries: Mapping[PeerName, HostAddresses]) -> list[set[PeerName]]:
    """Up to two sets: the hosts in the subnet of ``host``, and the hosts behind its NAT router.

    Both sets include ``host``.
    """
    own, sites = entries.get(host, HostAddresses()), []
    if own.subnet:
        sites.append({other for other, entry in entries.items() if entry.subnet == own.subnet})
    if outside := outside_ip(own):
        sites.append({other for other, entry in entries.items() if outside_ip(entry) == outside})
    return sites


def nat_blocks_any(own: HostAddresses, diallers: Iterable[HostAddresses]) -> bool:
    """Whether our NAT router keeps at least one of the ``diallers`` from connecting to us.

    It blocks every host outside, unless it forwards our port. A forwarded port shows in that some host has
    dialled us at the router's address.
    """
    router = outside_ip(own)
    if not router or any(ip == router for ip, _ in own.dialled):
        return False
    return any(outside_ip(dialler) != router for dialler in diallers)


def outside_ip(entry: HostAddresses) -> str:
    """The address of the host's NAT router; "" without NAT.

    That is the latest source address of its connections that the host has not announced as its own.
    """
    own = {ip for ip, _ in entry.announced}
    return next((ip for ip, _ in entry.guessed if ip not in own), "")


def private_ips_elsewhere(
    host: PeerName, entries: Mapping[PeerName, HostAddresses], reached: Mapping[PeerName, Address]
) -> set[str]:
    """The private addresses that ``host`` should not dial, because their hosts are behind another NAT router.

    Packets to them would leave through the uplink, which some providers treat as a scan.

    In a cloud's private network, each host has its own outside address, but the private addresses still work.
    So two kinds of subnets are *near*, and left out: the subnet of ``host``, and each subnet in which it has
    reached another host at a private address. ``reached`` has the address of each link and direct path.
    """
    own = entries.get(host, HostAddresses())
    behind_other_routers = {other for other, entry in entries.items() if _is_behind_other_router(entry, own)}
    if not behind_other_routers:
        return set()
    reached_privately = {
        other for other in reached.keys() & entries if _is_own_private_address(entries[other], reached[other])
    }
    near_subnets = {own.subnet, *(entries[other].subnet for other in reached_privately)}
    far = {other for other in behind_other_routers if entries[other].subnet not in near_subnets}
    far_private_ips = {ip for other in far for ip, _ in entries[other].announced if is_private(ip)}
    # Private addresses are not unique. An address that a near host has too must still be dialled.
    near_ips = {ip for other in entries.keys() - far for ip, _ in entries[other].announced}
    return far_private_ips - near_ips


@lru_cache(maxsize=4 * MAX_PEERS)
def is_private(ip: str) -> bool:
    """Whether the internet does not route this address."""
    return private_range(ip) is not None


def private_range(ip: str) -> str | None:
    """The private range that contains this address, such as 10.0.0.0/8."""
    return next((subnet for subnet in _PRIVATE if ip_address(ip) in ip_network(subnet)), None)


def _is_behind_other_router(entry: HostAddresses, own: HostAddresses) -> bool:
    """Whether the host of ``entry`` is behind NAT, and shares no router with the host of ``own``."""
    routers = _router_ips(entry)
    return bool(routers) and routers.isdisjoint(_router_ips(own))


def _is_own_private_address(entry: HostAddresses, address: Address) -> bool:
    """Whether this address is private, and one that the host has announced as its own."""
    return any(ip == address[0] and is_private(ip) for ip, _ in entry.announced)


@lru_cache(maxsize=2 * MAX_PEERS)
def _router_ips(entry: HostAddresses) -> frozenset[str]:
    """The addresses of a host's NAT routers: where others see it, although it does not announce them.

    Unlike ``outside_ip``, this returns all such addresses, including dialled ones. Addresses in the host's
    own subnet and IPv6 addresses are left out. They are old, floating or temporary addresses of the host.
    """
    if not entry.subnet:
        return frozenset()
    unannounced = {ip for ip, _ in (*entry.dialled, *entry.guessed)} - {ip for ip, _ in entry.announced}
    subnet = ip_network(entry.subnet)
    return frozenset(ip for ip in unannounced if not is_ipv6(ip) and ip_address(ip) not in subnet)
