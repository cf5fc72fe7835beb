"""The creation of the first IPAM ring."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from features.feature_rig import FeatureRig
from testlib.stand_ins import UNUSED, async_raising, async_returning
from tulle.config.options import LaunchOptions
from tulle.features.kubernetes import cluster_ranges, registry
from tulle.features.kubernetes.client import FORBIDDEN, ApiError
from tulle.features.kubernetes.nodes import Nodes
from tulle.features.kubernetes.pod_range import PodRange
from tulle.host.netlink import route_conflicts
from tulle.ipam.config import Observer
from tulle.mesh.peername import PeerName
from tulle.resources.kubernetes import KeyValues


def test_an_announcement_that_arrives_during_the_check(monkeypatch: pytest.MonkeyPatch) -> None:
    peer, core = PeerName(1), FeatureRig(LaunchOptions(ipalloc_init=Observer())).core
    nodes = Mock(Nodes, others_have_network=False, all=[], listeners=[], reachable=lambda: {peer})
    nodes.registry = SimpleNamespace(only=KeyValues())

    async def read(*_: object) -> cluster_ranges.ClusterRanges:
        nodes.registry.only = KeyValues(data={registry.peer_entry(peer): "n1"})
        return cluster_ranges.ClusterRanges()

    monkeypatch.setattr(cluster_ranges, "read", read)
    pod_range = PodRange(core, UNUSED, nodes)
    asyncio.run(pod_range._reconcile())
    nodes.write_ring.assert_not_called()
    asyncio.run(pod_range._reconcile())
    assert set(nodes.write_ring.call_args.args[0].owners) == {peer}


async def test_the_range_stays_while_the_services_are_unknown(
    rig: FeatureRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon would discard its state, and its next start needs the same permission."""
    config_map = KeyValues(data={registry.NEW_RANGE_ENTRY: "10.96.0.0/16"})
    nodes = SimpleNamespace(is_current=True, all=[], listeners=[], registry=SimpleNamespace(only=config_map))
    monkeypatch.setattr(cluster_ranges, "read", async_raising(ApiError("forbidden", FORBIDDEN)))
    monkeypatch.setattr(route_conflicts, "hidden_part", async_returning(""))
    pod_range = PodRange(rig.core, UNUSED, nodes)
    await pod_range._reconcile()
    assert not pod_range.may_change, "new pods need not wait"
    assert "cannot change" in pod_range.problems()[0].facts
