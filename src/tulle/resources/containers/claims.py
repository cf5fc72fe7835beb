"""Decides between the claims of several hosts on one subject.

The result depends only on the claims, so all hosts agree without a quorum and without comparing clocks. Rival
claims arise if hosts could not know of each other, as in a partition. The order prefers the copy that is more
likely to have real data:

1. the higher ``generation``: a user's command beats a first start, which beats a host that joins or returns;
2. data that existed before its container;
3. the longer ``tenure``;
4. the lower peer ID.

Only a claim's own host raises its rank, and only while it wins. So two hosts never both think that they lose.
"""

from collections.abc import Iterable

from tulle.mesh.gossip.numbers import next_version
from tulle.resources.containers.record import Claim

PROVISIONAL, FIRST = 0, 1
"""Generations: of a host that has joined or returned with its containers, and of a first start."""
MAX_TENURE = 10
"""A claim reaches it after 16 days, and is not written again."""


def winner(claims: Iterable[Claim]) -> Claim | None:
    """The best of the claims on one subject."""
    return max(_without_inherited(claims), key=_rank, default=None)


def owners(claims: Iterable[Claim]) -> list[Claim]:
    """The claims on one subject that are in effect: the winner, and the shared claims of its generation."""
    current = _without_inherited(claims)
    generation = max((claim.generation for claim in current), default=FIRST)
    latest = [claim for claim in current if claim.generation == generation]
    exclusive = winner(claim for claim in latest if not claim.is_shared)
    return sorted(
        (claim for claim in latest if claim.is_shared or claim is exclusive), key=_rank, reverse=True
    )


def next_generation(claims: Iterable[Claim]) -> int:
    """The generation that beats these claims, and every first start that is not known yet."""
    return next_version(max([FIRST, *(claim.generation for claim in claims)]))


def seconds_until_next_tenure(tenure: int) -> float:
    """The steps grow, so that a claim is gossiped only a few times in its life."""
    return 4.0 ** (tenure + 1)


def _without_inherited(claims: Iterable[Claim]) -> list[Claim]:
    """Leave out the claims of peer IDs that their host no longer has."""
    listed = list(claims)
    previous = {claim.previous_host for claim in listed}
    return [claim for claim in listed if claim.host not in previous]


def _rank(claim: Claim) -> tuple[int, bool, int, int]:
    return claim.generation, claim.has_older_data, claim.tenure, -claim.host
