"""What hosts must agree on for addresses to stay unique."""

from dataclasses import replace

import pytest

from tulle.ipam.required_settings import BOOTSTRAP_FEATURE, RANGE_FEATURE, required_settings, written
from tulle.ipam.ring import Range, Ring
from tulle.mesh.links.required_settings import Disagreement, as_features, check_settings
from tulle.mesh.peername import PeerName

RING = Ring(0x0A200000, 0x0A300000)
DIVIDED = RING.divide((PeerName(1), PeerName(2)))


def test_ranges_are_compared_before_the_ring_exists() -> None:
    assert as_features(required_settings(RING)) == {RANGE_FEATURE: "10.32.0.0/12"}
    check_settings(required_settings(RING), as_features(required_settings(DIVIDED)))
    check_settings(required_settings(DIVIDED), as_features(required_settings(RING)))


def test_peers_with_another_range_are_refused() -> None:
    for ours in (RING, DIVIDED):
        with pytest.raises(Disagreement, match=r"10.32.0.0/16 but ours is 10.32.0.0/12.*--ipalloc-range"):
            check_settings(
                required_settings(ours), as_features(required_settings(Ring(0x0A200000, 0x0A210000)))
            )


def test_peers_with_an_incompatible_ring_are_refused() -> None:
    other = replace(DIVIDED, seeds=(PeerName(1),))
    with pytest.raises(Disagreement, match="tulle cluster leave"):
        check_settings(required_settings(DIVIDED), as_features(required_settings(other)))
    check_settings(
        required_settings(DIVIDED),
        as_features(required_settings(replace(DIVIDED, entries=DIVIDED.entries[:1]))),
    )
    assert BOOTSTRAP_FEATURE in as_features(required_settings(DIVIDED))


def test_ranges_are_written_as_operators_do() -> None:
    assert written(Range(0x0A200000, 0x0A200000 + 256)) == "10.32.0.0/24"
    assert written(Range(1, 4)) == "0.0.0.1-0.0.0.3"
