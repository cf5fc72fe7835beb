"""Typical Compose files behave as on Docker's bridge, on one host and split over two."""

from collections.abc import Generator

import pytest

from lab import Lab
from systems.compose_files.comparison import SHAPES, Comparison
from systems.compose_files.document import load
from systems.compose_files.shape import reduce

NAMES = sorted(file.stem for file in SHAPES.glob("*.yaml"))


@pytest.fixture(scope="module")
def comparison() -> Generator[Comparison]:
    with Lab() as lab:
        yield Comparison(lab)


@pytest.mark.parametrize("name", NAMES)
def test_each_compose_shape_behaves_as_on_a_bridge(comparison: Comparison, name: str) -> None:
    differences = comparison.differences(name, reduce(load(SHAPES / f"{name}.yaml")))
    if name == "host-mode":  # a host reaches only its own containers on an isolated network
        assert "has network_mode: host" in "".join(differences.pop("two hosts"))
    assert not any(differences.values()), differences
