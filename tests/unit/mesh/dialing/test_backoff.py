"""Waiting times between attempts."""

from random import Random

from tulle.mesh.dialing.backoff import MAX_SECONDS, Backoff


class _Middle(Random):
    """Draws the middle of every range."""

    def random(self) -> float:
        return 0.5


def test_fast_failures_are_retried_soon_at_first() -> None:
    backoff = Backoff()
    waits = [backoff.wait(_Middle(), fast=True) for _ in range(6)]
    assert waits == [0.25, 0.5, 1.0, 2.0, 3.0, 4.5]


def test_other_failures_back_off_from_the_start() -> None:
    backoff = Backoff()
    waits = [backoff.wait(_Middle(), fast=False) for _ in range(20)]
    assert waits[:3] == [2.0, 3.0, 4.5]
    assert waits[-1] == MAX_SECONDS


def test_reset_restarts_the_backoff() -> None:
    backoff = Backoff()
    for _ in range(10):
        backoff.wait(_Middle(), fast=True)
    backoff.reset()
    assert backoff.wait(_Middle(), fast=True) == 0.25


def test_waits_are_spread_from_half_to_one_and_a_half() -> None:
    waits = [Backoff().wait(Random(seed), fast=False) for seed in range(500)]
    assert 1.0 <= min(waits) < 1.1
    assert 2.9 < max(waits) < 3.0
