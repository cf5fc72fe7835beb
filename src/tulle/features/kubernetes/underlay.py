"""Finds out what the underlay reaches at the InternalIPs of other nodes, for ``node_routes``.

Private addresses repeat between sites, so an InternalIP may reach its node, an unrelated machine, or nothing.
If the mesh has a link to the address, that link tells which. Otherwise the address is *probed* with a TCP
connection to the mesh port.
"""

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Set
from enum import Enum, auto
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.host.firewall.kubernetes import node_routes
from tulle.mesh.dialing.sites import is_private
from tulle.mesh.mesh import Mesh
from tulle.mesh.peer_addresses import split_port
from tulle.mesh.peername import PeerName
from tulle.mesh.views import LinkView
from tulle.resources.network_policy.ruleset import Address

MAX_REPEATED_PROBES = 16
"""The most probes that are repeated in one round, so that the cost does not grow with the cluster."""
_PROBE_TIMEOUT = 2.5


class Found(Enum):
    """What the underlay reaches at a node's InternalIP."""

    NOTHING = auto()
    OTHER_MACHINE = auto()
    NODE_IN_SITE = auto()
    NODE_ELSEWHERE = auto()
    """The node, but beyond NAT or at a public address, where a firewall probably admits only the mesh
    port."""


class Finding(NamedTuple):
    """The result for one address. With ``OTHER_MACHINE``, ``holder`` describes that machine for messages."""

    kind: Found
    holder: str = ""


class Underlay:
    """Surveys the InternalIPs of other nodes, and caches the results of its probes."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh, self._port = mesh, mesh.config.port
        self._probed: dict[tuple[Address, PeerName], Finding] = {}
        """The results by claim: an InternalIP and the peer whose Node lists it. The oldest comes first."""

    async def survey(
        self, claims: Mapping[Address, PeerName], own: Set[Address], repeats: bool
    ) -> dict[Address, Finding]:
        """Find out what is at each address. ``claims`` maps each InternalIP to the peer whose Node lists it.

        ``own``: this node's addresses. An address without a link is probed once; with ``repeats``, the oldest
        results are also renewed.
        """
        links = defaultdict(list)  # by their remote IP address
        for link in self._mesh.links():
            if link.peer is not None:
                links[link.remote[0]].append(link)
        # A link shows what is at its address. This node's own addresses need no probe either.
        without_probe = {
            address: self._of_links(peer, links[str(address)])
            for address, peer in claims.items()
            if str(address) in links
        }
        without_probe |= dict.fromkeys(own & claims.keys(), Finding(Found.OTHER_MACHINE, "this node"))
        to_probe = {(address, peer) for address, peer in claims.items() if address not in without_probe}
        # Drop the results that are no longer needed. Then probe the new claims, and perhaps the oldest.
        self._probed = {claim: finding for claim, finding in self._probed.items() if claim in to_probe}
        due = list(to_probe - self._probed.keys())
        if repeats:
            due += list(self._probed)[:MAX_REPEATED_PROBES]
        findings = await asyncio.gather(*(self._probe(address, peer) for address, peer in due))
        for claim, finding in zip(due, findings, strict=True):
            self._probed.pop(claim, None)  # so that the new result goes to the end
            self._probed[claim] = finding
        by_probe = {address: finding for (address, _), finding in self._probed.items()}
        return by_probe | without_probe

    def _of_links(self, peer: PeerName, links: list[LinkView]) -> Finding:
        """Tell from the ``links`` to one address whether ``peer`` is there, and is in this site."""
        link = next((link for link in links if link.peer == peer), None)
        if link is None:
            return Finding(Found.OTHER_MACHINE, "another host")
        is_in_site = is_private(link.remote[0]) and not link.translated  # ``translated``: by NAT
        return Finding(Found.NODE_IN_SITE if is_in_site else Found.NODE_ELSEWHERE)

    def _seen_at(self, peer: PeerName) -> set[str]:
        """The IP addresses at which other hosts have links to a peer."""
        links = (link for host in self._mesh.peers().values() for link in host.connections)
        return {split_port(link.address)[0] for link in links if link.name == peer}

    async def _probe(self, address: Address, peer: PeerName) -> Finding:
        """Connect to the mesh port. That also makes the kernel send ARP, which reveals a machine on the LAN
        even if it drops the connection.
        """
        if await self._looks_like_scan(address, peer):
            return Finding(Found.NOTHING)
        try:
            async with asyncio.timeout(_PROBE_TIMEOUT):
                _, writer = await asyncio.open_connection(str(address), self._port)
        except ConnectionRefusedError:
            return Finding(Found.OTHER_MACHINE, f"a machine that refuses port {self._port}")
        except OSError:  # including the timeout
            if isinstance(address, IPv4Address) and (
                interface := await asyncio.to_thread(node_routes.link_of_neighbour, address)
            ):
                return Finding(Found.OTHER_MACHINE, f"a machine on {interface}")
            return Finding(Found.NOTHING)
        writer.close()
        if address.version == 6 or is_private(str(address)):
            return Finding(Found.NODE_IN_SITE)
        # It is a public IPv4 address. An open port does not show who is there, and a kubelet can claim any
        # address, so another host must have a link to the peer there.
        is_confirmed = str(address) in self._seen_at(peer)
        return Finding(Found.NODE_ELSEWHERE if is_confirmed else Found.NOTHING)

    async def _looks_like_scan(self, address: Address, peer: PeerName) -> bool:
        """Whether to skip a probe, because repeating it would look like a port scan to the router.

        That applies to another site's private address that was silent last time, and is not on a local
        subnet.
        """
        was_silent = self._probed.get((address, peer)) == Finding(Found.NOTHING)
        if not (was_silent and self._mesh.is_private_elsewhere(str(address))):
            return False
        if not isinstance(address, IPv4Address):
            return True
        return await asyncio.to_thread(node_routes.lan_of, address) is None
