"""What network policies learn about other nodes and their starting pods."""

from ipaddress import IPv4Address

from tulle.features.kubernetes.peer_addresses import peer_addresses
from tulle.mesh.peername import PeerName
from tulle.node.starting_pods import StartingPod
from tulle.resources.kubernetes import KeyValues


def test_a_peer_is_believed_only_about_the_pods_of_its_node() -> None:
    config_map = KeyValues(
        data={"peer.00-00-00-00-00-02": "n2", "address.peer.00-00-00-00-00-02": "10.32.0.2"}
    )
    own, other, on_pod_network = map(IPv4Address, ("192.0.2.1", "192.0.2.2", "10.32.0.2"))
    web, forged = StartingPod("shop/web", "1", 7), StartingPod("shop/db", "2", 8)
    gossiped = {PeerName(2): [web], PeerName(3): [forged]}
    peers = peer_addresses("n1", config_map, {"n1": (own,), "n2": (other,)}, gossiped)
    assert peers.starting_pods == {("n2", "shop/web"): web}
    assert (peers.own_ips, peers.nodes) == ((own,), {on_pod_network: (other,)})
    assert [peers.node_names[address] for address in (own, other, on_pod_network)] == ["n1", "n2", "n2"]
