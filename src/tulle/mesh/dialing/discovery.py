"""Finds the addresses of peers that we know only from gossip."""

from collections.abc import Container
from itertools import chain, islice

from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import parse_address
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS, Topology

MAX_ADDRESSES_PER_PEER = 4
MAX_ADDRESSES = 2 * MAX_PEERS
"""Limits how many addresses other peers can make us dial."""


class Discovery:
    """Reads the connections that other peers report, and afterwards only those that change.

    The address of an outbound connection can be dialled as it is. Of an inbound connection only the IP
    address is useful; we combine it with our own ``port``.
    """

    def __init__(self, topology: Topology, port: int) -> None:
        self._topology = topology
        self._port = port
        self._descriptions: dict[PeerName, PeerSummary] = {}
        """As they were last read."""
        self._dialled: dict[PeerName, list[Address]] = {}
        self._guessed: dict[PeerName, list[Address]] = {}

    def addresses(self, linked: Container[PeerName]) -> dict[Address, PeerName]:
        """The addresses of the peers without a link to us."""
        if outdated := self._take_outdated():
            self._read_addresses_of(outdated)
        peer_by_address: dict[Address, PeerName] = {}
        # Hosts behind one NAT share an IP address. It belongs to the host that was dialled there.
        for name, addresses in chain(self._dialled.items(), self._guessed.items()):
            for address in addresses if name not in linked else ():
                peer_by_address.setdefault(address, name)
        return dict(islice(peer_by_address.items(), MAX_ADDRESSES))

    def _take_outdated(self) -> set[PeerName]:
        """The peers whose reported addresses have changed since the last call."""
        before, current = self._descriptions, dict(self._topology.peers.items())
        self._descriptions = current
        changed = [name for name, peer in current.items() if before.get(name) is not peer]
        outdated: set[PeerName] = set()
        for reporter in chain(changed, before.keys() - current.keys()):
            difference = _reports(before.get(reporter)) ^ _reports(current.get(reporter))
            outdated.update(name for name, _, _ in difference)
        return outdated - {self._topology.me.name}

    def _read_addresses_of(self, names: set[PeerName]) -> None:
        for name, texts in _reported_addresses(self._topology, names).items():
            self._dialled.pop(name, None)
            self._guessed.pop(name, None)
            for text, outbound in sorted(texts, key=lambda report: not report[1]):
                address = parse_address(text)
                if address is None or "%" in address[0]:  # the zone is an interface of another host
                    continue
                if outbound:
                    self._dialled.setdefault(name, []).append(address)
                elif (guess := (address[0], self._port)) not in self._dialled.get(name, ()):
                    self._guessed.setdefault(name, []).append(guess)


def accepts_connections(topology: Topology, name: PeerName | None) -> bool:
    """Whether some peer has dialled this peer successfully, so that it is probably not behind NAT."""
    peer = None if name is None else topology.peers.get(name)
    return peer is not None and not all(connection.outbound for connection in peer.connections)


def _reports(peer: PeerSummary | None) -> set[tuple[PeerName, str, bool]]:
    return {(link.name, link.address, link.outbound) for link in peer.connections} if peer else set()


def _reported_addresses(topology: Topology, names: set[PeerName]) -> dict[PeerName, list[tuple[str, bool]]]:
    """The addresses reported for these peers, as text, and whether each was dialled successfully."""
    reported: dict[PeerName, list[tuple[str, bool]]] = {name: [] for name in names}
    for peer in topology.peers.values():
        for connection in peer.connections:
            texts = reported.get(connection.name)
            if texts is not None and len(texts) < MAX_ADDRESSES_PER_PEER:
                address_and_direction = (connection.address, connection.outbound)
                if address_and_direction not in texts:
                    texts.append(address_and_direction)
    return reported
