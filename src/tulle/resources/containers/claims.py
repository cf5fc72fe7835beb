"""The life cycle that all claims share: how they rank, how they age, and how another host ends them.

A *claim* (``record.Claim``) is a host's gossiped statement that a Compose service with its data, a project
name or a published port belongs to a project on that host. Rival claims arise if hosts could not know of each
other, as in a partition. Their rank depends only on the claims, so all hosts agree on the winner without a
quorum and without comparing clocks. The order prefers the copy that is more likely to have real data:

1. the higher ``generation``: a user's command beats a first start, which beats a host that joins or returns;
2. a volume that had files before its container was created;
3. the longer ``tenure``, which grows while the service runs;
4. the lower peer ID.

Only a claim's own host raises its rank, and only while the claim wins. So two hosts never both conclude that
they have lost.

A claim's ``key`` is its kind, project and subject. Only a claim's own host can remove it, so other hosts
gossip statements about it: ENDED cancels the claim, and LOST replaces it after its host has left the cluster.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence

from msgspec import structs

from tulle.mesh.gossip.numbers import next_version
from tulle.resources.containers.record import Claim, ClaimKind, Storage, Volume

PROVISIONAL, FIRST = 0, 1
"""The two lowest generations. A claim is PROVISIONAL if its host has joined or returned with the container,
and FIRST after a first start in the cluster. Users' commands make higher generations."""
MAX_TENURE = 10
"""A claim reaches this tenure after 16 days of use. It then stops ageing, and causes no more gossip."""
CONFIRMED_AFTER = 10.0
"""Seconds of contact with other hosts after which a provisional claim has met all its rivals."""
KEPT_SECONDS = 600.0
"""How long a claim without data outlasts its containers: longer than a `down`, a pull or build, and an
`up`."""

IsDue = Callable[[Hashable, float], bool]
"""A timer: ``is_due(key, seconds)`` is true once successive plans have asked about ``key`` for that long."""


def rank(claim: Claim) -> tuple[int, bool, int, int]:
    return claim.generation, claim.has_older_data, claim.tenure, -claim.host


def winner(claims: Iterable[Claim]) -> Claim | None:
    """The best of the claims on one subject."""
    return max(claims, key=rank, default=None)


def next_generation(claims: Iterable[Claim]) -> int:
    """A generation that beats these claims, and also any first start that this host has not heard of yet."""
    return next_version(max([FIRST, *(claim.generation for claim in claims)]))


def aged(claim: Claim, is_due: IsDue, *, is_in_use: bool, has_contact: bool) -> Claim:
    """A winning claim with the rank that it has earned by now.

    A provisional claim becomes a first claim after its host ``has_contact`` with the cluster for a while. The
    tenure of a claim in use rises after 4, 16, 64... seconds, so it is gossiped only a few times in its life.
    """
    # A timer runs only while ``is_due`` is asked about it. Each tenure has a timer of its own.
    is_meeting_rivals = claim.generation == PROVISIONAL and has_contact
    if is_meeting_rivals and is_due(("provisional", claim.key), CONFIRMED_AFTER):
        claim = structs.replace(claim, generation=FIRST)
    is_ageing = is_in_use and claim.tenure < MAX_TENURE
    if is_ageing and is_due((claim.tenure, claim.key), 4.0 ** (claim.tenure + 1)):
        claim = structs.replace(claim, tenure=claim.tenure + 1)
    return claim


# -- statements about the claims of other hosts --------------------------------------------------------------


def statement(kind: ClaimKind, about: Claim, host_name: str = "") -> Claim:
    """This host's statement that the claim ``about`` is LOST or ENDED. It is gossiped as a claim itself."""
    subject = f"{about.host} {about.kind} {about.subject}"
    return Claim(kind=kind, project=about.project, subject=subject, detail=host_name, about=about)


def ending(claim: Claim, *, is_released: bool = False) -> Claim:
    """The statement that ends a claim.

    It ends the host's claims on this subject up to the generation in ``about``. That is at least FIRST,
    because a provisional claim may become a first claim meanwhile. ``is_released``: a user has given up the
    data, and no other copy is known to have replaced it.
    """
    about = Claim(host=claim.host, kind=claim.kind, project=claim.project, subject=claim.subject)
    about = structs.replace(about, generation=max(claim.generation, FIRST))
    return structs.replace(statement(ClaimKind.ENDED, about), is_released=is_released)


class Endings:
    """Finds the ENDED statements about a claim. Such a statement cancels a claim until the claim's own host
    has removed it."""

    def __init__(self, claims: Iterable[Claim]) -> None:
        self._by_key: dict[tuple[ClaimKind, str, str], list[tuple[Claim, Claim]]] = {}
        """Pairs of an ended claim and the statement about it, by the key of the ended claim."""
        for claim in claims:
            if claim.kind is ClaimKind.ENDED and claim.about is not None:
                self._by_key.setdefault(claim.about.key, []).append((claim.about, claim))

    def of(self, claim: Claim) -> Claim | None:
        """The statement that has ended a claim, if any. If a user has released the claim and another copy has
        also replaced it, the result is the statement about the replacement."""
        found = (
            ended
            for about, ended in self._by_key.get(claim.key, ())
            if about.host == claim.host and about.generation >= claim.generation
        )
        return min(found, key=lambda ended: ended.is_released, default=None)  # False sorts first

    def renewed(self, claim: Claim) -> Claim:
        """A new claim with a generation above all ended claims on its subject. Otherwise, an old statement
        could end the new claim too, and hosts with 0.16, which ignore statements, could prefer an old one."""
        if not (ended := [about for about, _ in self._by_key.get(claim.key, ())]):
            return claim
        return structs.replace(claim, generation=max(claim.generation, next_generation(ended)))


# -- volumes -------------------------------------------------------------------------------------------------


def with_volumes(claim: Claim, volumes: Iterable[Volume]) -> Claim:
    """The claim with these volumes instead of its own. Also fills in the fields that hosts with 0.16 read."""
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
    """The volumes that a claim is about, whichever release has written it.

    A claim of 0.16 has separate lists of volume keys and of locations, which this pairs by their paths. A
    volume without a clear match gets all possible locations. It then stays claimed until all of them are
    deleted, or until its next container shows the right location.
    """
    if claim.volumes is not None:
        return claim.volumes
    # The subject of an UNCLAIMED claim is one volume. Any other claim without ``mounts`` is taken to have one
    # directory with an unknown target.
    keys = [claim.subject] if claim.kind is ClaimKind.UNCLAIMED else claim.mounts or [f"{claim.service}:"]
    volumes = []
    for key in keys:
        is_named = ":" not in key  # the key of a directory is SERVICE:TARGET
        likely = tuple(
            location
            for location in claim.locations
            if ((f"/volumes/{key}/" in location.path) if is_named else ("/volumes/" not in location.path))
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
    """Whether any of a claim's volumes is the same data as ``volume``."""
    return any(map(volume.overlaps, volumes_of(claim)))
