"""Decides which revocations are valid, and which hosts are trusted after them.

- A revocation lists the hosts that stay trusted. Any other host is trusted only if a trusted host has
  admitted it since, knowing of the revocation. No times are compared, so backdating a statement does not help
  an attacker.
- Statements of an untrusted host are void, including its revocations. But each revocation lists in ``knew``
  the earlier revocations that its author knew of, and their targets stay revoked.
- If hosts revoke each other, the revocation by the senior host, which joined first, is valid.

For example, B revokes C, and A then revokes B. B's revocation is void now, so C is a member again, unless A
has listed B's revocation in ``knew``. In that case B's revocation is *confirmed*, and C stays revoked.

Hosts are identified by their public keys. Lists of hosts have only a ``mark``, the first bytes of each key.
The type ``Marks`` is a set of such marks, or of revocation ids in ``knew``.

``rank`` returns a sort key for a host key: lower is more senior. ``owner`` is the operator's optional owner
key, which outranks all hosts and is always trusted.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, groupby, islice
from typing import Any, NamedTuple

from tulle.membership.statement import REVOCATION, StatementId
from tulle.membership.statement_contents import Marks, action_id, mark

MAX_EACH, MAX_TOGETHER = 200, 600
"""Maximum number of revocations by one host, and in total. The ids of so many fit into one admission."""


class Admitted(NamedTuple):
    """The host ``by`` has admitted the host ``key``. ``knew``: the latest revocations that it knew."""

    by: bytes
    key: bytes
    knew: Marks


class Revoked(NamedTuple):
    """The host ``by`` has revoked the host ``key``.

    ``stay``: the marks of the hosts that stay trusted. ``knew``: the ids of the earlier revocations that
    ``by`` knew of. ``is_readable``: the statement's body could be decoded. An unreadable revocation is never
    valid, but can be confirmed.
    """

    by: bytes
    key: bytes
    stay: Marks
    knew: Marks = frozenset()
    is_readable: bool = True

    @property
    def id(self) -> bytes:
        """The id that other statements list if their author knew of this revocation. Version 0.3.3 lists the
        revoked host's mark instead."""
        return action_id(StatementId(REVOCATION, self.by, self.key))


def revocation_ids(revocations: Iterable[Revoked]) -> bytes:
    """The ``knew`` field of a statement whose author knew of these revocations."""
    return b"".join(sorted(revocation.id for revocation in revocations))


def _trusted_after(
    revocation: Revoked, revocations: Sequence[Revoked], admissions: Sequence[Admitted], owner: bytes
) -> Marks:
    """The marks of the hosts that are trusted after this revocation.

    A statement is *informed* if its author knew of this revocation.
    """
    target = mark(revocation.key)
    trusted: set[bytes] = {mark(owner), mark(revocation.by), *(revocation.stay - {target})}
    # A statement is informed if its ``knew`` has one of these. Version 0.3.3 lists the target, not the id.
    proofs = {revocation.id, target}

    def is_trusted_and_informed(statement: Revoked | Admitted) -> bool:
        return mark(statement.by) in trusted and not proofs.isdisjoint(statement.knew)

    # Repeat until neither set grows. Listing a later, informed revocation also proves knowledge of this one,
    # and an informed admission makes the admitted host trusted.
    size = 0
    while size < len(trusted) + len(proofs):
        size = len(trusted) + len(proofs)
        proofs |= {later.id for later in filter(is_trusted_and_informed, revocations)}
        trusted |= {mark(later.key) for later in filter(is_trusted_and_informed, admissions)} - {target}
    return frozenset(trusted)


def considered(revocations: Iterable[Revoked], rank: Callable[[bytes], Any]) -> list[Revoked]:
    """The revocations within ``MAX_EACH`` and ``MAX_TOGETHER``. Senior hosts' revocations take precedence.

    The limits keep a compromised host with thousands of keys from exhausting the other hosts' CPU, and from
    crowding out their revocations.
    """
    ordered = sorted(revocations, key=lambda revocation: (rank(revocation.by), rank(revocation.key)))
    by_host = (islice(theirs, MAX_EACH) for _, theirs in groupby(ordered, lambda revocation: revocation.by))
    return list(islice(chain.from_iterable(by_host), MAX_TOGETHER))


def valid_revocations(
    revocations: Iterable[Revoked], admissions: Iterable[Admitted], rank: Callable[[bytes], Any], owner: bytes
) -> dict[Revoked, Marks]:
    """The valid revocations, each with the marks of the hosts that are trusted after it."""
    remaining = sorted(revocations, key=lambda revocation: (rank(revocation.by), revocation.key))
    later = [admission for admission in admissions if admission.knew]  # signed after some revocation
    trusted = {revocation: _trusted_after(revocation, remaining, later, owner) for revocation in remaining}
    authors = {revocation.by for revocation in remaining}
    untrusted = {  # for each revocation, the authors of revocations that it does not trust
        revocation: {by for by in authors if mark(by) not in trusted[revocation]} for revocation in remaining
    }
    # An author is *disputed* if a remaining revocation does not trust it. Each round accepts the revocations
    # whose authors are not disputed. If all are, as when two hosts revoke each other, it accepts the first
    # revocation, whose author is the most senior. It then drops the revocations of the authors that the
    # accepted revocations do not trust.
    valid: dict[Revoked, Marks] = {}
    while remaining:
        disputed = set[bytes]().union(*(untrusted[revocation] for revocation in remaining))
        accepted = [revocation for revocation in remaining if revocation.by not in disputed] or remaining[:1]
        valid |= {revocation: trusted[revocation] for revocation in accepted}
        void_authors = set[bytes]().union(*(untrusted[revocation] for revocation in accepted))
        remaining = [
            revocation
            for revocation in remaining
            if revocation not in valid and revocation.by not in void_authors
        ]
    return valid


def confirmed_revocations(revocations: Iterable[Revoked], valid: Mapping[Revoked, Marks]) -> list[Revoked]:
    """The void revocations whose targets stay revoked, because the revocation that voided them lists them.

    Of a confirmed revocation, only the target applies, and not the list of hosts that stay. The id covers
    only author and target, so the untrusted author can still change the rest of the statement.
    """
    void = {invalid.id: invalid for invalid in revocations if invalid not in valid}
    if not void:
        return []
    confirmed_ids: set[bytes] = set()
    for revocation, trusted in valid.items():
        # The void revocations that this revocation lists, and whose authors it does not trust.
        upheld = {ident for ident in revocation.knew & void.keys() if mark(void[ident].by) not in trusted}
        if not upheld:
            continue
        for later in valid:
            if revocation.id in later.knew:  # a later revocation ends a confirmation by not repeating it
                upheld &= later.knew
        confirmed_ids |= upheld
    return [void[ident] for ident in sorted(confirmed_ids)]
