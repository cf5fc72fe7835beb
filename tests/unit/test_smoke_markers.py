"""``make test`` has an end-to-end test of every feature. Kubernetes has ``make test-kubernetes`` instead."""

import re
from pathlib import Path

TESTS = Path(__file__).parents[1]
FEATURES = {path.parent.name for path in (TESTS.parent / "src/tulle/features").glob("*/feature.py")}


def test_each_feature_has_a_smoke_test() -> None:
    covered = set()
    for path in (path for kind in ("e2e", "docker") for path in (TESTS / kind).rglob("test_*.py")):
        if features := re.findall(r'mark\.smoke\("(\w+)"\)', source := path.read_text()):
            assert "mark.slow" not in source, f"{path}: all tests here without the marker smoke are slow"
            covered.update(features)
    assert {"core", *FEATURES} - covered == {"kubernetes"}
