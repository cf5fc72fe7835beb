"""The mesh remembers the address of a lost peer."""

from sim.mesh.cluster import Cluster, ip_of
from tulle.mesh.peername import PeerName


def test_the_address_of_a_lost_peer_is_remembered() -> None:
    cluster = Cluster()
    one = cluster.start(1)
    cluster.start(2, 1)
    cluster.run(2)
    address = (ip_of(2), 6783)
    assert one.mesh.address_of(PeerName(2)) == address
    cluster.stop(2)
    cluster.run(5)
    assert one.mesh.address_of(PeerName(2)) == address
    assert one.mesh.address_of(PeerName(3)) is None
