"""Finds the addresses of peers that we know only from gossip."""

from collections.abc import Container

from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import parse_address
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS, Topology

MAX_ADDRESSES_PER_PEER = 4
MAX_ADDRESSES = 2 * MAX_PEERS
"""Limits how many addresses other peers can make us dial."""


def discover(topology: Topology, linked: Container[PeerName], port: int) -> dict[Address, PeerName]:
    """The addresses of peers without a link to us, from the connections that other peers report.

    The address of an outbound connection can be dialled as it is. Of an inbound connection only the IP
    address is useful; we combine it with our own port.
    """
    me = topology.me.name
    configured = {name for name in topology.peers if name != me and name not in linked}
    peer_by_address: dict[Address, PeerName] = {}
    reported = _reported_addresses(topology, configured)
    # Hosts behind one NAT share an IP address. It belongs to the host that was dialled there successfully.
    for dialled in (True, False):
        for name, texts in reported.items():
            for text, outbound in texts:
                address = parse_address(text) if outbound == dialled else None
                if address is None or "%" in address[0]:  # the zone is an interface of another host
                    continue
                if len(peer_by_address) < MAX_ADDRESSES:
                    peer_by_address.setdefault(address if outbound else (address[0], port), name)
    return peer_by_address


def accepts_connections(topology: Topology, name: PeerName | None) -> bool:
    """Whether some peer has dialled this peer successfully, so that it is probably not behind NAT."""
    peer = None if name is None else topology.peers.get(name)
    return peer is not None and not all(connection.outbound for connection in peer.connections)


def _reported_addresses(
    topology: Topology, configured: set[PeerName]
) -> dict[PeerName, list[tuple[str, bool]]]:
    """The addresses reported for these peers, as text, and whether each was dialled successfully."""
    reported: dict[PeerName, list[tuple[str, bool]]] = {name: [] for name in configured}
    for peer in topology.peers.values() if configured else ():
        for connection in peer.connections:
            texts = reported.get(connection.name)
            if texts is not None and len(texts) < MAX_ADDRESSES_PER_PEER:
                address_and_direction = (connection.address, connection.outbound)
                if address_and_direction not in texts:
                    texts.append(address_and_direction)
    return reported
