"""The rate limit for inbound connections is fair to other hosts."""

from collections.abc import Callable
from random import Random

import pytest

from mesh.stage import Stage
from tulle.mesh.links import accept_limit
from tulle.mesh.links.accept_limit import AcceptLimit

SECONDS = 40
RARE = 20
"""How often the honest host connects in this time."""


def accepted(stage: Stage, honest: str, rate: int, flooder: Callable[[int], str]) -> int:
    """How many of ``RARE`` connections of a host are accepted while others open ``rate`` per second and stay
    silent."""
    rng, count = Random(1), 0
    times = [(rng.uniform(0, SECONDS), flooder(number)) for number in range(rate * SECONDS)]
    for when, ip in sorted(times + [(rng.uniform(5, SECONDS), honest) for _ in range(RARE)]):
        stage.pass_time(max(0, when - stage.mono))
        link = stage.accept((ip, 40000))
        if link is not None and ip == honest:
            count += 1
            stage.mesh.closed(link, "gone", stage.now)
        stage.mesh.collect()
    return count


@pytest.mark.parametrize("rate", [10, 100])
@pytest.mark.parametrize(
    "flooder",
    [lambda _: "10.0.0.66", lambda n: f"10.0.0.{66 + n % 3}", lambda n: f"2001:db8::{n % 5000:x}"],
    ids=["one address", "three addresses", "one IPv6 network"],
)
def test_no_source_keeps_out_others(rate: int, flooder: Callable[[int], str]) -> None:
    assert accepted(Stage(), "10.0.0.7", rate, flooder) == RARE


def test_a_flood_from_unknown_addresses_does_not_keep_out_a_known_host() -> None:
    stage = Stage()
    stage.mesh.closed(stage.meet(7), "the network was interrupted", stage.now)
    assert accepted(stage, "10.0.0.7", 100, lambda n: f"10.1.{n % 200}.1") == RARE


def test_the_work_is_limited_for_any_set_of_sources() -> None:
    limit, count = AcceptLimit(), 0
    for number in range(100_000):
        count += limit.take(f"host {number % 5000}", lambda: True, number / 1000)
    assert count <= 100 * accept_limit.PER_SECOND + 3 * accept_limit.BURST
    assert len(limit._sources) <= 512
