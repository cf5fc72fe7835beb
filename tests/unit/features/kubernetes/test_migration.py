"""Which addresses tulle assigns beside flannel, and when it removes flannel."""

from ipaddress import IPv4Network
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from testlib.stand_ins import async_returning
from tulle.features.kubernetes.migration import CLEANUP, LABEL, Migration, free_block
from tulle.resources.kubernetes import KeyValues, Metadata, Node


@pytest.mark.parametrize(
    ("nodes", "block"),
    [
        ([], "10.244.0.0/16"),
        ([0, 1, 2], "10.244.128.0/17"),
        ([0, 130], "10.244.192.0/18"),
        ([255, 0, 130], "10.244.64.0/18"),
        (range(200), "10.244.224.0/19"),
        (range(256), "None"),
    ],
)
def test_the_largest_block_without_pod_cidrs_is_chosen(nodes: list[int], block: str) -> None:
    taken = [IPv4Network("10.1.0.0/24"), *(IPv4Network(f"10.244.{node}.0/24") for node in nodes)]
    assert str(free_block(IPv4Network("10.244.0.0/16"), taken)) == block


@pytest.mark.parametrize("config_map", [None, KeyValues()])
async def test_flannel_stays_until_its_use_on_other_nodes_is_known(
    config_map: KeyValues | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = Node(metadata=Metadata(name="n1", labels={LABEL: CLEANUP}))
    nodes = Mock(own=own, all=[own], registry=SimpleNamespace(only=config_map), publish=async_returning(None))
    monkeypatch.setattr(Migration, "_apply", apply := Mock())
    await Migration(Mock(), nodes, None)._reconcile()
    apply.assert_called_once_with(may_remove=config_map is not None)
