"""Copies the addresses of other hosts from the topology into the address book."""

from itertools import chain

from tulle.mesh.dialing.address_book import AddressBook
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import parse_address
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import Topology


class Discovery:
    """Reads the addresses from the connections that peers report. Each ``update`` reads only new connections.

    The address of an outbound connection can be dialled as it is. An inbound connection comes from a random
    port, so we combine its IP address with our own mesh ``port``.
    """

    def __init__(self, topology: Topology, book: AddressBook, port: int) -> None:
        self._topology = topology
        self._book = book
        self._port = port
        self._descriptions: dict[PeerName, PeerSummary] = {}
        """Each peer's list of connections, as it was last read."""

    def update(self) -> None:
        dialled: dict[PeerName, dict[Address, None]] = {}
        guessed: dict[PeerName, dict[Address, None]] = {}
        for name, text, outbound in self._take_new_reports():
            address = parse_address(text)
            if address is None or "%" in address[0]:  # the zone is an interface of another host
                continue
            if outbound:
                dialled.setdefault(name, {})[address] = None
            else:
                guessed.setdefault(name, {})[address[0], self._port] = None
        for name in dialled | guessed:
            self._book.note_reported(name, [*dialled.get(name, ())], [*guessed.get(name, ())])

    def _take_new_reports(self) -> list[tuple[PeerName, str, bool]]:
        """The connections that are new since the last call: far end, its address, and whether outbound."""
        before, self._descriptions = self._descriptions, dict(self._topology.peers.items())
        changed = [peer for name, peer in self._descriptions.items() if before.get(name) is not peer]
        return sorted(chain(*(_reports(peer) - _reports(before.get(peer.name)) for peer in changed)))


def _reports(peer: PeerSummary | None) -> set[tuple[PeerName, str, bool]]:
    return {(link.name, link.address, link.outbound) for link in peer.connections} if peer else set()
