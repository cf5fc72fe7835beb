"""The life cycle that all claims share: how they rank, how they age, and how another host ends them.

The rank depends only on the claims, so all hosts agree without a quorum and without comparing clocks. Rival
claims arise if hosts could not know of each other, as in a partition. The order prefers the copy that is more
likely to have real data:

1. the higher ``generation``: a user's command beats a first start, which beats a host that joins or returns;
2. a volume that had files before its container;
3. the longer ``tenure``;
4. the lower peer ID.

Only a claim's own host raises its rank, and only while it wins. So two hosts never both think that they lose.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence

from msgspec import structs

from tulle.mesh.gossip.numbers import next_version
from tulle.resources.containers.record import Claim, ClaimKind, Storage, Volume

PROVISIONAL, FIRST = 0, 1
"""Generations: of a host that has joined or returned with its containers, and of a first start."""
MAX_TENURE = 10
"""A claim reaches it after 16 days, and is not written again."""
CONFIRMED_AFTER = 10.0
"""Seconds of contact with other hosts after which a provisional claim has met all its rivals."""
KEPT_SECONDS = 600.0
"""How long a claim without data outlasts its containers: longer than a `down`, a pull or build, and an
`up`."""

IsDue = Callable[[Hashable, float], bool]
"""Whether the condition with this key has lasted for so many seconds."""


def rank(claim: Claim) -> tuple[int, bool, int, int]:
    return claim.generation, claim.has_older_data, claim.tenure, -claim.host


def winner(claims: Iterable[Claim]) -> Claim | None:
    """The best of the claims on one subject."""
    return max(claims, key=rank, default=None)


def next_generation(claims: Iterable[Claim]) -> int:
    """The generation that beats these claims, and every first start that is not known yet."""
    return next_version(max([FIRST, *(claim.generation for claim in claims)]))


def aged(claim: Claim, is_due: IsDue, *, is_in_use: bool, has_contact: bool) -> Claim:
    """A winning claim with the rank that it has earned. The steps of the tenure grow, so that a claim is
    gossiped only a few times in its life."""
    if (
        claim.generation == PROVISIONAL
        and has_contact
        and is_due(("provisional", claim.key), CONFIRMED_AFTER)
    ):
        claim = structs.replace(claim, generation=FIRST)
    if (
        is_in_use
        and claim.tenure < MAX_TENURE
        and is_due((claim.tenure, claim.key), 4.0 ** (claim.tenure + 1))
    ):
        claim = structs.replace(claim, tenure=claim.tenure + 1)
    return claim


# -- statements about the claims of other hosts --------------------------------------------------------------


def statement(kind: ClaimKind, about: Claim, host_name: str = "") -> Claim:
    """A claim of the kind LOST or ENDED."""
    subject = f"{about.host} {about.kind} {about.subject}"
    return Claim(kind=kind, project=about.project, subject=subject, detail=host_name, about=about)


def ending(claim: Claim, *, is_released: bool = False) -> Claim:
    """The statement that ends a claim, even if its host confirms the claim before it hears of that."""
    about = Claim(host=claim.host, kind=claim.kind, project=claim.project, subject=claim.subject)
    about = structs.replace(about, generation=max(claim.generation, FIRST))
    return structs.replace(statement(ClaimKind.ENDED, about), is_released=is_released)


class Endings:
    """An index of the statements of the kind ENDED among some claims."""

    def __init__(self, claims: Iterable[Claim]) -> None:
        self._by_key: dict[tuple[ClaimKind, str, str], list[tuple[Claim, Claim]]] = {}
        for claim in claims:
            if claim.kind is ClaimKind.ENDED and claim.about is not None:
                self._by_key.setdefault(claim.about.key, []).append((claim.about, claim))

    def of(self, claim: Claim) -> Claim | None:
        """The statement that has ended a claim. A replacement takes precedence over a release."""
        found = (
            ended
            for about, ended in self._by_key.get(claim.key, ())
            if about.host == claim.host and about.generation >= claim.generation
        )
        return min(found, key=lambda ended: ended.is_released, default=None)

    def renewed(self, claim: Claim) -> Claim:
        """A new claim, raised above the ended claims on its subject, which 0.16 still observes."""
        if not (ended := [about for about, _ in self._by_key.get(claim.key, ())]):
            return claim
        return structs.replace(claim, generation=max(claim.generation, next_generation(ended)))


# -- volumes -------------------------------------------------------------------------------------------------


def with_volumes(claim: Claim, volumes: Iterable[Volume]) -> Claim:
    """A claim on these volumes, with the fields by which 0.16 understands it."""
    listed = tuple(sorted(volumes, key=lambda volume: (volume.storage is not Storage.NAMED, volume.key)))
    return structs.replace(
        claim,
        volumes=listed,
        is_upgraded=is_from_before(claim),
        detail=" and ".join(dict.fromkeys(volume.shown for volume in listed[:3])),
        locations=tuple(dict.fromkeys(location for volume in listed for location in volume.locations)),
        mounts=tuple(volume.key for volume in listed if volume.storage is not Storage.CONTAINER),
    )


def is_from_before(claim: Claim) -> bool:
    """Whether a claim was made under the rules of 0.16."""
    return claim.is_upgraded or claim.volumes is None


def volumes_of(claim: Claim) -> Sequence[Volume]:
    """The data of a claim or notice.

    0.16 lists keys and locations separately. If it is not clear where a volume is, the volume gets all
    candidates, and so lasts until they are all deleted or its next container shows the right one.
    """
    if claim.volumes is not None:
        return claim.volumes
    keys = [claim.subject] if claim.kind is ClaimKind.UNCLAIMED else claim.mounts or [f"{claim.service}:"]
    volumes = []
    for key in keys:
        is_named = ":" not in key
        likely = tuple(
            location
            for location in claim.locations
            if (f"/volumes/{key}/" in location.path if is_named else "/volumes/" not in location.path)
        )
        volumes.append(
            Volume(
                storage=Storage.NAMED if is_named else Storage.DIRECTORY,
                key=key,
                shown=f"the volume {key}" if is_named else _shown_directory(key, claim),
                locations=likely or claim.locations,
            )
        )
    return volumes


def _shown_directory(key: str, claim: Claim) -> str:
    if len(claim.mounts) > 1:
        return f"the directory at {key.partition(':')[2]}"
    return claim.detail or "its data"


def covers(claim: Claim, volume: Volume) -> bool:
    return any(map(volume.overlaps, volumes_of(claim)))
