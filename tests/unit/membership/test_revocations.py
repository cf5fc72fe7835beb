"""Which revocations are valid, whatever hosts say and in whatever order it arrives."""

from random import Random

import pytest

from tulle.membership.revocations import Admitted, Revoked, confirmed_revocations, valid_revocations
from tulle.membership.statement_contents import Marks, mark

HOSTS = [bytes([number]) * 32 for number in range(1, 8)]
OWNER = b"o" * 32


def rank(key: bytes) -> int:
    """The first host is the senior one."""
    return -1 if key == OWNER else HOSTS.index(key)


def some(rng: Random) -> Marks:
    return frozenset(mark(key) for key in HOSTS if rng.random() < 0.7)


def revoked(by: int, key: int, stay: range = range(1, 8), knew: Marks = frozenset()) -> Revoked:
    listed = frozenset(mark(HOSTS[number - 1]) for number in stay if number != key)
    return Revoked(HOSTS[by - 1], HOSTS[key - 1], listed, knew)


@pytest.mark.parametrize("seed", range(50))
def test_the_order_does_not_matter_and_void_revocations_exclude_no_host(seed: int) -> None:
    rng = Random(seed)
    pairs = {tuple(rng.sample([*HOSTS, OWNER], 2)) for _ in range(rng.randrange(1, 9))}
    made: list[Revoked] = []
    for by, key in sorted(pairs):
        knew = frozenset(one.id for one in made if rng.random() < 0.5)
        made.append(Revoked(by, key, some(rng), knew))
    admitted = [
        Admitted(*rng.sample(HOSTS, 2), frozenset(one.id for one in made if rng.random() < 0.5))
        for _ in range(9)
    ]
    valid = valid_revocations(made, admitted, rank, OWNER)
    for _ in range(5):
        rng.shuffle(made)
        rng.shuffle(admitted)
        assert valid_revocations(made, admitted, rank, OWNER) == valid
    assert {one for one in made if one.by == OWNER} <= valid.keys()
    for one in set(made) - valid.keys():
        assert any(mark(one.by) not in counted for counted in valid.values())


def test_of_two_hosts_that_revoke_each_other_the_senior_one_stays() -> None:
    assert list(valid_revocations([revoked(5, 2), revoked(2, 5)], [], rank, OWNER)) == [revoked(2, 5)]


def test_revocations_by_a_revoked_host_are_void_whatever_it_claims_to_know() -> None:
    first = revoked(2, 5)
    later = revoked(5, 3, knew=frozenset((first.id,)))
    assert list(valid_revocations([later, first], [], rank, OWNER)) == [first]


def test_a_host_admitted_after_a_revocation_may_revoke_others() -> None:
    first, second = revoked(2, 5, range(1, 7)), revoked(7, 6)
    late = Admitted(HOSTS[2], HOSTS[6], frozenset((first.id,)))
    assert list(valid_revocations([first, second], [], rank, OWNER)) == [first]
    assert set(valid_revocations([first, second], [late], rank, OWNER)) == {first, second}


def test_a_revoked_host_stays_revoked_if_its_revokers_revoker_knew_of_it() -> None:
    first = revoked(2, 6)
    second = revoked(1, 2, range(1, 6), frozenset({first.id}))
    third = revoked(1, 3, range(1, 6), frozenset({second.id}))
    for made, confirmed in (
        ([first, second], [first]),
        ([first, second._replace(knew=frozenset())], []),
        ([first, second, third], []),  # the last word is that this one does not count
    ):
        assert confirmed_revocations(made, valid_revocations(made, [], rank, OWNER)) == confirmed
