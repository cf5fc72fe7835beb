"""Addresses learned from what others say of their connections."""

from collections.abc import Container

from mesh.builders import edge, names, summary
from mesh.stage import Stage
from tulle.mesh.config import MeshConfig
from tulle.mesh.dialing.address_book import MAX_PER_SOURCE, AddressBook
from tulle.mesh.dialing.discovery import Discovery
from tulle.mesh.dialing.wanted_targets import MAX_DISCOVERED_TARGETS
from tulle.mesh.mesh_events import HostAddresses
from tulle.mesh.topology.topology import Topology

PORT = 7000


def discover(topology: Topology, linked: Container, port: int) -> dict:
    book = AddressBook(MeshConfig(topology.me.name, "me", 1, port), topology)
    Discovery(topology, book, port).update()
    return book.owners(host for host in book.hosts() if host not in linked)


def _topology(*peers: object) -> Topology:
    topology = Topology(summary(1, version=0))
    topology.merge(peers)  # type: ignore[arg-type]
    return topology


def test_outbound_addresses_keep_their_port_and_inbound_ones_get_ours() -> None:
    topology = _topology(
        summary(2, edge(3, address="10.0.0.3:9999"), edge(4, outbound=False, address="10.0.0.4:45678"))
    )
    assert discover(topology, (), PORT) == {("10.0.0.3", 9999): 3, ("10.0.0.4", PORT): 4}


def test_neither_this_host_nor_linked_peers_are_discovered() -> None:
    topology = _topology(summary(2, edge(1), edge(3), edge(4)), summary(3, edge(4)))
    assert set(discover(topology, names([2, 3]), PORT).values()) == {4}
    assert discover(topology, names([2, 3, 4]), PORT) == {}


def test_invalid_addresses_are_skipped() -> None:
    topology = _topology(summary(2, edge(3, address="somewhere"), edge(4, address="10.0.0.4")))
    assert discover(topology, (), PORT) == {}


def test_one_peer_cannot_make_us_dial_everybody() -> None:
    peers = [summary(name, edge(3, address=f"10.0.1.{name}:1")) for name in range(10, 30)]
    assert len(discover(_topology(*peers), names(range(10, 30)), PORT)) == MAX_PER_SOURCE


def test_the_total_number_of_addresses_is_limited() -> None:
    entries = {
        host: HostAddresses(tuple((f"10.{site}.{host // 250}.{host % 250}", 1) for site in range(3)))
        for host in range(100, 3000)
    }
    stage = Stage(address_book=entries)
    stage.mesh.connect([], True, stage.now)
    assert len(stage.mesh.connector.table.by_address) == MAX_DISCOVERED_TARGETS


def test_addresses_follow_changed_descriptions_and_outlast_them() -> None:
    topology = _topology(summary(2, edge(3, address="10.0.0.3:1"), version=1), summary(3))
    book = AddressBook(MeshConfig(topology.me.name, "me", 1, PORT), topology)
    discovery = Discovery(topology, book, PORT)
    discovery.update()
    topology.merge([summary(2, edge(3, address="10.0.9.3:1"), version=2)])
    discovery.update()
    topology.collect_garbage()
    discovery.update()
    book.follow_topology(0)
    assert list(book.addresses(3)) == [("10.0.9.3", 1), ("10.0.0.3", 1)]
