"""Computes the ephemeral hosts from the leases that permanent hosts have signed.

An ephemeral host gets no admission. So no host, of any version, stores its statements or gives it the
password. It belongs to the cluster only while a sponsor publishes a ``Lease`` for it. Each lease is in one of
the sponsor's numbered slots. Sponsors reuse the slots of withdrawn leases, so a removed host leaves no
tombstone.

If a sponsor leaves the cluster or is expelled, another member *adopts* its leases: that member publishes them
as its own, and then an ``Adoption``, which voids the old leases.
"""

from collections import Counter, defaultdict
from collections.abc import Container, Sequence, Set
from functools import lru_cache

import msgspec

from tulle.membership.statement import ADOPTION, HOST, LEASE, TOKEN_END, Statement, Statements
from tulle.membership.statement_contents import CACHE_SIZE, Adoption, Host, Lease, TokenEnd, read
from tulle.mesh.peername import PeerName, format_name

GRANTS_LEASES = "leases"
"""The name of the value that a permanent host publishes if it supports ephemeral hosts."""
SHUTTING_DOWN = "shutting-down"
"""The name of the value that an ephemeral host publishes to drain itself. An ordinary drain is a setting,
which would leave a tombstone.
"""


class EphemeralHost(msgspec.Struct, frozen=True):
    """An ephemeral host, as the statements of its sponsors describe it."""

    lease: Lease  # merged from all sponsors; ``ended`` is set if there is any reason to expel the host
    description: Host | None  # what the host has signed about itself, such as its name and published values
    sponsors: frozenset[bytes]  # their host keys
    is_final: bool  # every sponsor that is a member has published that the lease has ended

    @property
    def nickname(self) -> str:
        return self.description.nickname if self.description else format_name(PeerName(self.lease.name))

    @property
    def has_left(self) -> bool:
        """Whether it has cut its containers off from other hosts, and asked to be removed."""
        return self.description is not None and self.description.gone

    @property
    def is_shutting_down(self) -> bool:
        return self.description is not None and SHUTTING_DOWN in self.description.values

    @property
    def is_active(self) -> bool:
        return not self.lease.ended and not self.has_left


def compute_ephemeral_hosts(
    statements: Statements, members: Set[bytes], present: Set[bytes], permanent: Container[PeerName]
) -> dict[PeerName, EphemeralHost]:
    """The ephemeral hosts by peer ID.

    ``members``: the keys that are not expelled. ``present``: the members that have not left or been removed.
    The leases of a sponsor that is not present stay valid until a member has adopted them.

    ``permanent``: the peer IDs of permanent hosts. Leases for these IDs are ignored.
    """
    if not statements.of(LEASE):
        return {}
    sponsors = present | awaiting_adoption(statements, present).keys()
    leases = defaultdict[PeerName, list[tuple[bytes, Lease]]](list)
    for statement in statements.of(LEASE):
        lease = read(statement, Lease) if statement.signer in sponsors else None
        if lease is not None and PeerName(lease.name) not in permanent:
            leases[PeerName(lease.name)].append((statement.signer, lease))
    token_ends = (
        read(statement, TokenEnd) for statement in statements.of(TOKEN_END) if statement.signer in members
    )
    # The public keys of revoked join tokens, and the host keys of single revoked ephemeral hosts.
    revoked = {end.public for end in token_ends if end is not None and end.revokes}
    return {name: _merged(leases[name], members, revoked) for name in sorted(leases)}


def awaiting_adoption(statements: Statements, present: Set[bytes]) -> dict[bytes, Adoption]:
    """The former members whose leases no member has adopted yet, each with the ``Adoption`` to publish.

    An ``Adoption`` holds the sum of the versions of the former member's leases. If another of these leases
    arrives late, the sum changes, and a new adoption is needed.
    """
    versions = Counter[bytes]()
    for statement in statements.of(LEASE):
        if statement.signer not in present:
            versions[statement.signer] += statement.version
    # The modulus keeps the sum in the range of a statement's version.
    needed = {sponsor: Adoption(total % (1 << 62)) for sponsor, total in versions.items()}
    # The ``slot`` of an adoption is the former member's key. An adoption applies even after its signer has
    # left. A false adoption can do no more than end leases.
    adopted = {(statement.slot, read(statement, Adoption)) for statement in statements.of(ADOPTION)}
    return dict(needed.items() - adopted)


@lru_cache(maxsize=CACHE_SIZE)
def description_of(lease: Lease) -> Host | None:
    """The description in a lease; None unless the ephemeral host has signed it."""
    signed = lease.description
    if signed is None or (signed.kind, signed.signer) != (HOST, lease.key) or not signed.is_genuine():
        return None
    host = read(signed, Host)
    return host if host is not None and host.name == lease.name else None


def order_of(description: Statement | None) -> tuple[int, bytes]:
    """The sort key of a description: later ones are greater, and None is the least."""
    return (-1, b"") if description is None else description.order


def _merged(signed: Sequence[tuple[bytes, Lease]], members: Set[bytes], revoked: Set[bytes]) -> EphemeralHost:
    """Combine the (sponsor, lease) pairs for one peer ID. ``revoked``: revoked join tokens and host keys.

    The result has ended if any lease has ended or is revoked, if no sponsor is a member any more, or if the
    leases have different keys, which means that two hosts use this peer ID.
    """
    of_members = [lease for sponsor, lease in signed if sponsor in members]
    leases = of_members or [lease for _, lease in signed]
    latest = max(leases, key=lambda lease: (order_of(lease.description), lease.key, lease.token))
    has_ended = not of_members or any(
        lease.ended or lease.token in revoked or lease.key in revoked or lease.key != latest.key
        for lease in leases
    )
    seconds = max(lease.seconds for lease in leases)
    return EphemeralHost(
        lease=msgspec.structs.replace(latest, ended=has_ended, seconds=seconds),
        description=description_of(latest),
        sponsors=frozenset(sponsor for sponsor, _ in signed),
        is_final=bool(of_members) and all(lease.ended for lease in of_members),
    )
