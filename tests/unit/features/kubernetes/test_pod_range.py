"""The creation of the first IPAM ring."""

import asyncio
from ipaddress import IPv4Network
from unittest.mock import AsyncMock, Mock

import pytest

from tulle.features.kubernetes import cluster_ranges, registry
from tulle.features.kubernetes.pod_range import PodRange
from tulle.ipam.config import Observer
from tulle.mesh.peername import PeerName
from tulle.resources.kubernetes import KeyValues


def test_an_announcement_that_arrives_during_the_check(monkeypatch: pytest.MonkeyPatch) -> None:
    peer = PeerName(1)
    core = Mock(options=Mock(ipalloc_init=Observer(), chosen_bootstrap=None, chosen_range=None))
    core.runner.node.mesh.self_name = peer
    core.addresses.allocator.config.allocation_range = IPv4Network("10.244.0.0/16")
    core.addresses.allocator.ring.entries = ()
    nodes = Mock(others_have_network=False, write_ring=AsyncMock(), reachable=lambda: {peer})
    nodes.registry.only = KeyValues()

    async def read(*_: object) -> cluster_ranges.ClusterRanges:
        nodes.registry.only = KeyValues(data={registry.peer_entry(peer): "n1"})
        return cluster_ranges.ClusterRanges()

    monkeypatch.setattr(cluster_ranges, "read", read)
    pod_range = PodRange(core, Mock(), nodes, Mock())
    asyncio.run(pod_range._reconcile())
    nodes.write_ring.assert_not_called()
    asyncio.run(pod_range._reconcile())
    assert set(nodes.write_ring.call_args.args[0].owners) == {peer}
