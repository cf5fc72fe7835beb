"""A quarantined container reaches exactly the allowed hosts, on any path."""

import pytest

from lab import Lab
from netns.vxlan_lab import Postman, connect, make_nodes
from netns.vxlan_traffic import CHAIN, meet, pings

GUEST = bytes.fromhex("020000000001")


@pytest.mark.slow
def test_only_allowed_hosts_are_reached_even_if_their_mac_addresses_are_forgotten(lab: Lab) -> None:
    """The host that is not allowed relays to the allowed host, over the sleeve."""
    home, stale, allowed = nodes = make_nodes(lab, 3)
    connect(nodes, CHAIN, sleeves=CHAIN[:1])
    guest, refused, _ = containers = [node.container() for node in nodes]
    with Postman(nodes):
        meet(containers)
        for number in (2, 3):  # a broadcast ARP request would teach the kernel the addresses again
            guest.ip(f"neighbour replace 10.1.0.{number} lladdr 02:00:00:00:00:0{number} dev tulle0")
        containers[2].ip(f"neighbour replace 10.1.0.1 lladdr {GUEST.hex(':')} dev tulle0")
        home.path.container_maps.quarantine({GUEST: frozenset({allowed.id})})
        assert not pings(refused, 1, wait=1)
        for node in (home, stale):  # as after an outage
            node.path.forget_peers([stale.id, allowed.id])
        assert pings(guest, 3)
        assert not pings(guest, 2, wait=1)
        home.path.container_maps.quarantine({})
        assert pings(guest, 2)
