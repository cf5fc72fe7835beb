"""At which addresses other nodes are dialled, and which failed dials are reported."""

from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest

from features.feature_rig import FeatureRig
from testlib.problem_codes import provoked_alone
from tulle.features.kubernetes import registry, unreached
from tulle.features.kubernetes.behind_nat import bypassed_annotations
from tulle.mesh.peername import PeerName
from tulle.problems import Code
from tulle.resources.kubernetes import KeyValues, Node

PEER, PRIVATE, PUBLIC = PeerName(2), "172.31.0.2", "203.0.113.1"


def node(name: str, annotation: str = "", **addresses: str) -> Node:
    metadata = {"name": name, "annotations": {"tulle/peer-address": annotation}}
    listed = [{"type": kind, "address": address} for kind, address in addresses.items()]
    return msgspec.convert({"metadata": metadata, "status": {"addresses": listed}}, Node)


async def test_an_unreached_node_is_dialled_at_its_external_ip(
    rig: FeatureRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, clock = node("server", InternalIP=PRIVATE, ExternalIP=PUBLIC), SimpleNamespace(mono=0)
    monkeypatch.setattr(unreached, "now", lambda: clock)
    nodes, mesh = Mock(own=node("worker"), all=[server], connected=dict), rig.node.mesh
    nodes.registry.only = KeyValues(data={registry.peer_entry(PEER): "server"})
    watcher = unreached.UnreachedNodes(rig.core, nodes)

    async def dialled() -> set[tuple[str, int]]:
        await watcher.check.finish()
        return set(mesh.connector.table.alternatives)

    assert (await dialled(), watcher.problems()) == (set(), [])
    clock.mono = unreached.REPORT_DELAY
    assert await dialled() == {(PUBLIC, 6783)}
    assert "tulle/peer-address" in provoked_alone(Code.KUBE_NODE_ADDRESS, watcher.problems())
    nodes.own = node("renamed", InternalIP=PRIVATE)
    assert watcher.problems() == [], "opening a port does not help with a duplicate address"
    nodes.connected = lambda: {PEER: server}
    assert (await dialled(), watcher.problems()) == (set(), [])


def test_annotated_nodes_behind_one_router_try_their_internal_ips() -> None:
    other = node("other", f"{PUBLIC}:7001", InternalIP=PRIVATE)
    assert list(unreached.other_ips(other, node("own", f"{PUBLIC}:7002"))) == [PRIVATE]
    assert list(unreached.other_ips(other, node("own"))) == []


@pytest.mark.parametrize(("linked_at", "hidden"), [(PRIVATE, {f"{PUBLIC}:6783"}), ("198.51.100.1", set())])
def test_an_annotation_need_not_work_on_its_own_lan(linked_at: str, hidden: set[str]) -> None:
    target, link = (
        SimpleNamespace(target=PUBLIC, address=(PUBLIC, 6783)),
        SimpleNamespace(peer=PEER, remote=(linked_at, 40000)),
    )
    assert bypassed_annotations({PEER: node("other", PUBLIC, InternalIP=PRIVATE)}, [target], [link]) == hidden
