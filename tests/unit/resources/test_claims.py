"""Which of several hosts' claims are in effect."""

from collections.abc import Iterable
from itertools import permutations
from typing import Any

import pytest

from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import next_generation, winner
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.record import Claim, ClaimKind


def claim(host: int, **fields: Any) -> Claim:
    return Claim(host=PeerName(host), kind=ClaimKind.DATA, project="shop", subject="db", **fields)


def owners(claims: Iterable[Claim]) -> list[Claim]:
    return DataOwners(claims, set()).standing


@pytest.mark.parametrize(
    ("claims", "expected"),
    [
        ([claim(1), claim(2)], [1]),
        ([claim(1), claim(2, tenure=1)], [2]),
        ([claim(1, tenure=9), claim(2, has_older_data=True)], [2]),
        ([claim(1, generation=0, has_older_data=True, tenure=9), claim(2)], [2]),
        ([claim(1, has_older_data=True, tenure=9), claim(2, generation=2)], [2]),
        ([claim(1, is_shared=True), claim(2, is_shared=True), claim(3), claim(4)], [1, 2, 3]),
        ([claim(1, is_shared=True), claim(2, generation=0)], [1]),
        ([claim(1, is_shared=True), claim(2, is_shared=True), claim(3, generation=2)], [3]),
        ([claim(1), claim(2, previous_host=1)], [2]),
        ([], []),
    ],
)
def test_all_hosts_find_the_same_owners(claims: list[Claim], expected: list[int]) -> None:
    for order in permutations(claims):
        assert [owner.host for owner in owners(order)] == expected


def test_a_move_beats_first_starts_that_are_not_known_yet() -> None:
    moved = claim(2, generation=next_generation([claim(3, generation=0)]))
    assert owners([moved, claim(1, has_older_data=True, tenure=9)]) == [moved]
    assert winner([moved, claim(1, tenure=9)]) == moved
