"""Which addresses tulle assigns beside flannel."""

from ipaddress import IPv4Network

import pytest

from tulle.features.kubernetes.migration import free_block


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
