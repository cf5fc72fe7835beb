"""Computes the members of the cluster, their names and the password from all statements.

All hosts compute the same result from the same statements, in whatever order these arrive. The computation
narrows down three sets of host keys:

1. ``known``: the keys that a chain of admissions reaches from this host (``compute_members``).
2. ``members``: the known keys that are neither revoked nor excluded. The module ``revocations`` decides which
   revocations are valid.
3. ``present``: the members that have neither left nor been removed (``compute_view``).

A revocation lists the hosts that stay trusted, by their *marks*: the start of their keys. Any other host is
*excluded*, unless it is admitted again by a host that knew of the revocation.

A statement's ``knew`` lists the revocations that its signer knew of, and its ``slot`` is the key that it is
about. A ``Revoked`` is one revocation: the host ``by`` revokes the host ``key``.

A revocation is *void* if its author is not trusted. If hosts revoke each other, the *senior* host wins, which
has joined first and has the lower ``seniority.rank``. The operator's *owner key* outranks every host.
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from tulle.membership.ephemeral_hosts import EphemeralHost, compute_ephemeral_hosts
from tulle.membership.revocations import (
    Admitted,
    Revoked,
    confirmed_revocations,
    considered,
    revocation_ids,
    valid_revocations,
)
from tulle.membership.seniority import Seniority
from tulle.membership.statement import ADMISSION, HOST, PASSWORD, REMOVAL, REVOCATION, Statement, Statements
from tulle.membership.statement_contents import (
    Admission,
    Host,
    Marks,
    Password,
    Removal,
    Revocation,
    known_revocations,
    mark,
    marks,
    read,
    split,
)
from tulle.mesh.peername import PeerName

_DIGEST_SIZE = 8


class MemberSets(NamedTuple):
    """The hosts' keys, sorted into members and revoked hosts."""

    known: frozenset[bytes]  # all keys that a chain of admissions reaches from this host
    members: frozenset[bytes]  # the known keys that are neither revoked nor excluded
    revoked: Mapping[bytes, bytes]
    """The key of each revoked host, and the key of its revoker."""
    overruled: Mapping[bytes, bytes]
    """The key of each member whose revocation is void, and the key of that revocation's author."""
    in_force: Mapping[Revoked, Marks]
    """The valid revocations, each with the marks of the hosts that are trusted after it."""
    confirmed: frozenset[Revoked]
    """Void revocations whose targets stay revoked. For example, B revokes C, and A then revokes B. That voids
    B's revocation, but C stays revoked if A has listed that revocation in its ``knew``.
    """

    @property
    def knew(self) -> bytes:
        """The ``knew`` field for a statement that is made in this state.

        It lists the ``confirmed`` revocations too, although they are void, for two reasons. A member that was
        offline may still take them for valid. And they become valid again if the revocation that voided them
        is voided in turn.
        """
        return revocation_ids(self.standing)

    @property
    def standing(self) -> frozenset[Revoked]:
        """The revocations whose targets are revoked."""
        return self.confirmed.union(self.in_force)

    def includes(self, knew: Set[bytes]) -> bool:
        """Whether all revocations in a statement's ``knew`` are in effect here.

        Old statements list the marks of the revoked hosts instead of the revocations' ids.
        """
        return knew <= {*(revocation.id for revocation in self.standing), *map(mark, self.revoked)}

    def is_informed(self, knew: Set[bytes]) -> bool:
        """Whether a statement's ``knew`` has all valid revocations, by their id or their target's mark."""
        return all(revocation.id in knew or mark(revocation.key) in knew for revocation in self.in_force)


class KnownHost(msgspec.Struct, frozen=True):
    """The peer ID and host name of a host, from its own description, or else from its admission or
    revocation."""

    name: PeerName
    nickname: str


class CurrentPassword(NamedTuple):
    generation: int  # increases with each change of the password
    content: Password


class View(msgspec.Struct, frozen=True):
    """The cluster's membership, as computed from all statements. Hosts are identified by their keys."""

    sets: MemberSets
    hosts: Mapping[bytes, KnownHost]
    descriptions: Mapping[bytes, Host]  # what each host has published about itself
    present: Set[bytes]  # the members that have not left, and were not removed
    keys: Mapping[PeerName, bytes]
    """The key of the present member with each peer ID. If several keys claim one ID, the senior key has it.
    """
    password: CurrentPassword | None
    """The gossiped password; None if none was ever published, or if revoked hosts know all that were."""
    changes: bytes
    """A digest of the revocations and the password; b"" if there are none. Each host publishes its own
    digest, which shows whether it has received them (``outdated``).
    """
    ephemeral: Mapping[PeerName, EphemeralHost]
    """The ephemeral hosts. They appear in no other field, so they have none of the rights of a member."""

    def key_of(self, name: PeerName) -> bytes | None:
        """The key of the permanent or ephemeral host with this peer ID."""
        host = self.ephemeral.get(name)
        if host is not None and not host.lease.ended:
            return host.lease.key
        return self.keys.get(name)

    @property
    def coordinator(self) -> PeerName | None:
        """The permanent host that reclaims the addresses of ephemeral hosts."""
        return min(self.keys, default=None)

    @property
    def former_members(self) -> frozenset[PeerName]:
        """The peer IDs of former members, except hosts that left voluntarily and are not revoked."""
        left = {key for key, host in self.descriptions.items() if host.gone} - self.sets.revoked.keys()
        expelled_or_removed = self.hosts.keys() & (self.sets.known - self.present - left)
        names = {self.hosts[key].name for key in expelled_or_removed}.union(self.ephemeral)
        # Drop the peer IDs that a present member or a running lease has now.
        return frozenset(name for name in names if self.key_of(name) is None)

    def outdated(self) -> Set[bytes]:
        """The members that have not confirmed the latest ``changes`` yet."""
        informed = {key for key, host in self.descriptions.items() if host.received == self.changes}
        return self.present - informed if self.changes else frozenset()


def contents[T: msgspec.Struct](
    statements: Statements, kind: int, content: type[T]
) -> list[tuple[Statement, T]]:
    """The statements of a kind with their decoded contents, without invalid statements."""
    return [
        (statement, decoded)
        for statement in statements.of(kind)
        if (decoded := read(statement, content)) is not None
    ]


def compute_members(
    own: bytes, statements: Statements, seniority: Seniority, without: Iterable[Revoked] = ()
) -> MemberSets:
    """Compute the members from the perspective of the host with the key ``own``, which may be revoked itself.

    ``without``: revocations to ignore.
    """
    admissions = contents(statements, ADMISSION, Admission)
    admitted = [
        Admitted(statement.signer, statement.slot, known_revocations(content))
        for statement, content in admissions
    ]
    known = _reachable(own, admitted)
    authors = known | {seniority.owner}  # the owner key is no host, but may revoke
    ignored = set(without)
    # The revocations are narrowed down in three steps: relevant, within the limits, and valid.
    relevant = [
        revocation
        for revocation in map(revocation_of, statements.of(REVOCATION))
        if revocation.by in authors
        and revocation.key in known
        and revocation.key != revocation.by
        and revocation not in ignored
    ]
    readable = (revocation for revocation in relevant if revocation.is_readable)
    within_limits = considered(readable, seniority.rank)  # so that a compromised host cannot exhaust the CPU
    valid = valid_revocations(within_limits, admitted, seniority.rank, seniority.owner)  # as ``in_force``
    confirmed = confirmed_revocations(relevant, valid)  # see ``MemberSets.confirmed``
    # Later entries overwrite earlier ones. So if a host was revoked several times, the first valid
    # revocation names its revoker.
    revoked = {revocation.key: revocation.by for revocation in (*confirmed, *reversed(valid))}
    unrevoked = known - revoked.keys()
    members = {key for key in unrevoked if all(mark(key) in trusted for trusted in valid.values())}
    return MemberSets(
        known=frozenset(known),
        members=frozenset(members),
        revoked=revoked,
        overruled={
            revocation.key: revocation.by
            for revocation in within_limits
            if revocation not in valid and revocation.key in members
        },
        in_force=valid,
        confirmed=frozenset(confirmed),
    )


def compute_view(sets: MemberSets, statements: Statements, seniority: Seniority) -> View:
    """Add to the ``sets`` what else follows from the statements: names, removals, password and leases."""
    described = contents(statements, HOST, Host)
    descriptions = {statement.signer: host for statement, host in described}
    admissions = contents(statements, ADMISSION, Admission)
    revocations = contents(statements, REVOCATION, Revocation)
    # Each source of names overrides the one before: admissions, revocations, the hosts' own descriptions.
    hosts = {
        statement.slot: KnownHost(PeerName(content.name), "")
        for statement, content in admissions
        if statement.slot not in descriptions
    }
    hosts |= {
        statement.slot: KnownHost(PeerName(content.name), content.nickname)
        for statement, content in revocations
    }
    hosts |= {key: KnownHost(PeerName(host.name), host.nickname) for key, host in descriptions.items()}
    password = _password_in_force(statements, sets)
    present = sets.members - _gone(statements, sets.members, admissions, described)
    # The senior key comes last, and so wins.
    named = sorted(present & hosts.keys(), key=seniority.rank, reverse=True)
    keys = {hosts[key].name: key for key in named}
    return View(
        sets=sets,
        hosts=hosts,
        descriptions=descriptions,
        present=present,
        keys=keys,
        password=password,
        changes=_changes_digest(sets, password),
        ephemeral=compute_ephemeral_hosts(statements, sets.members, present, keys),
    )


def revocation_of(statement: Statement) -> Revoked:
    """The content of a revocation statement, in the form that ``revocations`` uses."""
    if (content := read(statement, Revocation)) is None:
        return Revoked(statement.signer, statement.slot, frozenset(), is_readable=False)
    still_trusted, knew = frozenset(split(content.stay)), frozenset(split(content.knew))
    return Revoked(statement.signer, statement.slot, still_trusted, knew)


def _reachable(start: bytes, admissions: Iterable[Admitted]) -> set[bytes]:
    """This host and all hosts that it has admitted, directly or indirectly."""
    by_host: dict[bytes, list[bytes]] = {}
    for admission in admissions:
        by_host.setdefault(admission.by, []).append(admission.key)
    reached, frontier = {start}, [start]
    while frontier:
        new = set(by_host.get(frontier.pop(), ())) - reached
        reached |= new
        frontier += new
    return reached


def times_removed(statements: Statements, members: Set[bytes], key: bytes) -> int:
    """How often the host with this key has left or was removed: the highest count that a member signed."""
    removals = contents(statements, REMOVAL, Removal)
    admissions = contents(statements, ADMISSION, Admission)
    counts = [(signed, removal.number or 1) for signed, removal in removals]  # 0.3.3 did not number them
    counts += [(signed, admission.removals) for signed, admission in admissions]
    valid = (count for signed, count in counts if signed.slot == key and signed.signer in members)
    return max(valid, default=0)


def _gone(
    statements: Statements,
    members: Set[bytes],
    admissions: Sequence[tuple[Statement, Admission]],
    described: Sequence[tuple[Statement, Host]],
) -> set[bytes]:
    """The hosts that have left or were removed, and were not admitted again."""
    description_versions = {signed.signer: signed.version for signed, _ in described}
    # A host's removals are numbered. An admission undoes them up to the number in its field ``removals``.
    undone_removals: dict[bytes, int] = {}
    for statement, admission in admissions:
        if admission.removals and statement.signer in members:
            undone_removals[statement.slot] = max(undone_removals.get(statement.slot, 0), admission.removals)

    def still_applies(removal: Removal, host: bytes) -> bool:
        undone = undone_removals.get(host, 0)
        if removal.number:
            return removal.number > undone
        # 0.3.3 did not number its removals. Such a removal counts as the first, and also ends with the
        # host's next description.
        return not undone and removal.version >= description_versions.get(host, 0)

    removed = {
        signed.slot
        for signed, removal in contents(statements, REMOVAL, Removal)
        if signed.signer in members and still_applies(removal, signed.slot)
    }
    return removed | {signed.signer for signed, host in described if host.gone}


def _password_in_force(statements: Statements, sets: MemberSets) -> CurrentPassword | None:
    """The latest password that a member has published while it knew of all valid revocations.

    No revoked host can read such a password.
    """
    candidates = [
        CurrentPassword(statement.version, content)
        for statement, content in contents(statements, PASSWORD, Password)
        if statement.signer in sets.members and sets.is_informed(known_revocations(content))
    ]
    return max(candidates, key=lambda found: (found.generation, found.content.ident), default=None)


def _changes_digest(sets: MemberSets, password: CurrentPassword | None) -> bytes:
    if not sets.revoked and password is None:
        return b""
    ident = b"" if password is None else password.content.ident
    return blake2b(ident + marks(sets.revoked), digest_size=_DIGEST_SIZE).digest()
