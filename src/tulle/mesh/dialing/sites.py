"""Infers which hosts are in this host's site, so that they keep links that need no uplink.

Hosts are in one site if they announce the same subnet, or if other hosts see them at the same NAT router.
Usually both give the same hosts. They differ if a site has several subnets, or two sites use the same one.
"""

from collections.abc import Iterable, Mapping

from tulle.mesh.mesh_events import HostAddresses
from tulle.mesh.peername import PeerName


def sites_of(host: PeerName, entries: Mapping[PeerName, HostAddresses]) -> list[set[PeerName]]:
    """The hosts with the subnet of ``host``, and the hosts with its outside address. Both include it."""
    own, sites = entries.get(host, HostAddresses()), []
    if own.subnet:
        sites.append({other for other, entry in entries.items() if entry.subnet == own.subnet})
    if outside := outside_ip(own):
        sites.append({other for other, entry in entries.items() if outside_ip(entry) == outside})
    return sites


def nat_blocks_any(own: HostAddresses, diallers: Iterable[HostAddresses]) -> bool:
    """Whether one of the ``diallers`` is outside this host's NAT router, and that forwards no port."""
    router = outside_ip(own)
    if not router or any(ip == router for ip, _ in own.dialled):
        return False
    return any(outside_ip(dialler) != router for dialler in diallers)


def outside_ip(entry: HostAddresses) -> str:
    """The latest source address of the host's connections that is not its own; "" without NAT."""
    own = {ip for ip, _ in entry.announced}
    return next((ip for ip, _ in entry.guessed if ip not in own), "")
