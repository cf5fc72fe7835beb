"""Computes what ``tulle host revoke`` does: which hosts are excluded with the revoked host, which are
restored, and which statements to publish.

The revocation's target, the host that is revoked, may have been compromised for some time. So its actions are
suspect after the time that the user specifies (``since``), or else during the last day:

- Its *dependents* are the hosts that were admitted only through it. Dependents that joined in the suspect
  time are *excluded*: they need a new admission. *Expelled* means revoked or excluded.
- If the user specifies ``since``, the hosts that the target has revoked or removed since then are *restored*.

``Revoking`` starts from ``before``, the current view of the members, and takes four steps:

1. It undoes the revocations and removals that the new revocation overrules.
2. It chooses the hosts that ``stay``: all remaining hosts, except the target and its recent dependents.
3. It drafts the revocation, which lists the hosts that stay, and computes the view ``after`` it.
4. It signs again what an expelled host has signed but must stay valid: admissions of hosts that stay, and
   revocations of ephemeral hosts.

Hosts are identified by their public keys: ``own`` is this host, and ``key`` the target. The ``slot`` of a
statement is the host that it is about. A ``mark`` is a truncated key, and ``knew`` lists the revocations that
a signer knew of. The *senior* of two hosts joined first, and has the lower ``rank``.

A ``View`` of the members has these sets:

    hosts            the known hosts, including former members
    sets.members     the hosts that are not expelled, even if they have left or were removed
    present          the ``sets.members`` that have not left, and were not removed
    sets.in_force    the valid revocations
    sets.standing    those, and the void revocations whose targets stay revoked
"""

from collections.abc import Set
from typing import NamedTuple

from msgspec.structs import replace

from tulle.errors import UserError
from tulle.membership.former_hosts import DAY
from tulle.membership.host_key import HostKey, fingerprint
from tulle.membership.members import MemberSets, View, compute_members, compute_view, contents, times_removed
from tulle.membership.revocations import MAX_EACH, Revoked, revocation_ids
from tulle.membership.seniority import Seniority
from tulle.membership.statement import (
    ADMISSION,
    LEASE,
    REMOVAL,
    REVOCATION,
    TOKEN_END,
    Statement,
    StatementId,
    Statements,
)
from tulle.membership.statement_contents import (
    Admission,
    Lease,
    Revocation,
    TokenEnd,
    action_id,
    mark,
    marks,
    read,
    write,
)
from tulle.membership.statement_store import StatementStore


class Terms(NamedTuple):
    """What the user has asked for."""

    own: bytes  # this host, which revokes
    key: bytes  # the target
    since: float | None  # the Unix time after which the target's actions are suspect; None: the last day
    owner: bytes | None  # the public owner key, if the user has given that key


class _Admitted(NamedTuple):
    """An admission of the host ``key``. ``by``: the creator of its join token, or else the signer."""

    key: bytes
    signer: bytes
    by: bytes
    has_token: bool

    def is_backed_by(self, hosts: Set[bytes]) -> bool:
        """Whether the admission comes from these hosts alone.

        The signer must be among them too, because a signer can name any host as the token's creator.
        """
        return self.signer in hosts and self.by in hosts


class Revoking:
    """A revocation before it is published. It reads the store, and changes it only in ``carry_out``."""

    def __init__(self, store: StatementStore, key: bytes, since: float | None, owner: HostKey | None) -> None:
        own, statements, seniority, before = store.own.public, store.statements, store.seniority, store.view
        terms = Terms(own=own, key=key, since=since, owner=None if owner is None else owner.public)
        _check(terms, before, seniority)
        self._store, self._key, self._owner, self._since = store, key, owner, since
        suspect_since = store.now.wall - DAY if since is None else since

        # 1. Undo what the new revocation overrules.
        undone, self._sets_after_undo = _undo_revocations(terms, statements, seniority, before.sets)
        recent_removals = _removals_by(key, suspect_since, statements, seniority)
        # The removals to undo. A removed host may be a lost machine, so hosts other than this one are
        # restored only if the user specifies the time.
        removals = {
            statement_id for statement_id in recent_removals if since is not None or statement_id.slot == own
        }
        self._was_expelled_by_target = _has_expelled_us(terms, undone, removals, before.sets)
        undone_view = compute_view(self._sets_after_undo, statements.without(removals), seniority)

        # 2. Choose the hosts that stay.
        unrestorable = _with_new_key(removals, key, before)
        candidates = undone_view.present - {key} - unrestorable
        admitted = _admissions(statements)
        dependents = candidates - _reached_without(key, own, admitted)
        doubtful = dependents - _spared(terms, dependents, admitted, seniority)
        recent_dependents = {host for host in doubtful if seniority.joined_since(host, suspect_since)}
        stay = candidates - recent_dependents

        # 3. Draft the revocation. 4. Sign again what must outlast an expelled signer.
        self._drafts, after = self._outcome(terms, stay | {own})
        self._drafts += _readmissions(terms, after, store) + _ephemeral_revocations(own, after, store)

        # The results, for the user.
        self.excluded = before.present - after.present - {key}
        """The other hosts that leave the cluster. They must be admitted again."""
        self.dependents = dependents & after.present
        """Hosts that were admitted only through the revoked host, and stay."""
        # Newcomers are found by their join time, not by comparing their rank with the target's: the target
        # can claim a later join time, and so make a newcomer seem senior.
        most_senior = min(before.present, key=seniority.rank, default=own)
        others = after.present - {own, most_senior}
        newcomers = {host for host in others if seniority.joined_since(host, suspect_since)}
        self.suspects = _without_token(newcomers, after.present, admitted, seniority) - dependents
        """Hosts that stay, but may have joined through another host with the revoked host's password."""
        self.restored = after.present - before.present - {own}
        """Hosts that are members again, because the revoked host had revoked or removed them."""
        self.kept_out = {earlier.key for earlier in self._sets_after_undo.standing if earlier.by == key}
        """Hosts that the revoked host had revoked, or recently removed, and that stay outside."""
        still_removed = {statement_id.slot for statement_id in recent_removals - removals}
        self.kept_out |= (still_removed & after.hosts.keys()) - after.present

    def _outcome(self, terms: Terms, stay: Set[bytes]) -> tuple[list[Statement], View]:
        """The unsigned statements to publish, and the view that all hosts compute from them.

        A host may have been removed once, and admitted again by a host that is expelled now. That admission
        becomes void, so the old removal applies again, and the host is taken out of ``stay``. This in turn
        voids the admissions that it has signed, so the computation repeats until nothing changes. If this
        host itself would be removed again, it signs an admission for itself instead.
        """
        store = self._store
        own_admission: list[Statement] = []
        while True:
            drafts = [*own_admission, *_revocations(terms, stay, store.view, self._sets_after_undo)]
            after = _view_with(drafts, terms.own, store.statements, store.seniority)
            # These hosts are present now, and are not expelled. So only a removal can make them absent.
            should_be_present = stay & after.sets.members & store.view.present
            removed_again = should_be_present - after.present
            if terms.own in removed_again and not own_admission:
                own_admission = [_own_admission(terms.own, store.statements, store.view)]
            elif removed_again - {terms.own}:
                stay -= removed_again - {terms.own}
            else:
                return drafts, after

    @property
    def can_be_undone(self) -> bool:
        """Whether an attacker with the target's key could expel this host in return.

        That is possible if the target is senior, or if it can withdraw the admission that makes this host a
        member. A revocation with the owner key cannot be undone.
        """
        store, own = self._store, self._store.own.public
        withdrawn = [  # the target's admissions, as if it had replaced them with empty statements
            replace(signed, body=b"") for signed in store.of(ADMISSION) if signed.signer == self._key
        ]
        members = _view_with(withdrawn + self._drafts, own, store.statements, store.seniority).sets.members
        is_senior = store.seniority.rank(self._key) < store.seniority.rank(own)
        return self._owner is None and (is_senior or own not in members)

    @property
    def is_allowed(self) -> bool:
        """Whether this host may revoke the target.

        It may if it is a member, or has the owner key. It also may if the target itself has expelled or
        removed this host, and the new revocation overrules that.
        """
        members = self._sets_after_undo.members if self._was_expelled_by_target else self._store.view.present
        return self._owner is not None or self._store.own.public in members

    def carry_out(self) -> None:
        """Publish the revocation, also with the owner key if there is one. Raises UserError."""
        store, key, owner = self._store, self._key, self._owner
        revoker = store.sets.revoked.get(key)  # None unless the target is revoked already
        # This host may repeat another host's revocation, as long as some members are ``outdated``: they have
        # not confirmed that they have it.
        is_done = revoker == store.own.public or (revoker is not None and not store.view.outdated())
        changes_more = self._since is not None and (self.restored or self.excluded)
        adds_owner_key = owner is not None and revoker != owner.public
        if is_done and not changes_more and not adds_owner_key:
            raise UserError(f"{store.label(key)} is revoked already", 409)
        revoked_by_us = {
            statement.slot for statement in store.of(REVOCATION) if statement.signer == store.own.public
        }
        if len(revoked_by_us - {key}) >= MAX_EACH:
            raise UserError(
                f"this host has revoked {MAX_EACH} hosts, and no more are possible: use another", 409
            )
        for draft in self._drafts:
            signer = store.own if draft.signer == store.own.public else owner
            store.make_statement(draft.kind, draft.slot, draft.body, signer=signer)


def _check(terms: Terms, view: View, seniority: Seniority) -> None:
    if terms.key == terms.own:
        raise UserError("a host cannot revoke itself: run `tulle host revoke` on another one")
    if terms.key not in view.hosts:
        raise UserError(f"no host with the key {fingerprint(terms.key)} is known", 404)
    if terms.owner not in (None, seniority.owner):
        raise UserError("this is not the owner key of this cluster", 409)


def _expels(revocation: Revoked, host: bytes, sets: MemberSets) -> bool:
    """Whether the revocation is valid, and the host is not among those that it leaves trusted."""
    return revocation in sets.in_force and mark(host) not in sets.in_force[revocation]


def _undo_revocations(
    terms: Terms, statements: Statements, seniority: Seniority, before: MemberSets
) -> tuple[set[Revoked], MemberSets]:
    """The revocations that the new revocation overrules, and the members without them.

    Two kinds are overruled: the target's revocations after ``since``, and the revocations with which a junior
    host has expelled this host. With the owner key, every host counts as junior.
    """
    own, key, since, owner = terms.own, terms.key, terms.since, terms.owner

    def is_undone(revocation: Revoked, sets: MemberSets) -> bool:
        # For a revocation's id, ``joined`` is the time at which the revocation arrived here.
        is_suspect = revocation.by == key and since is not None and seniority.joined(revocation.id) >= since
        is_outranked = owner is not None or seniority.rank(own) < seniority.rank(revocation.by)
        return is_suspect or (is_outranked and _expels(revocation, own, sets))

    undone: set[Revoked] = set()
    if since is not None:  # the new revocation replaces an earlier revocation of the same host
        undone = {earlier for earlier in before.standing if earlier.key == key and earlier.by in (own, owner)}
    while True:
        sets = compute_members(own, statements, seniority, without=undone)
        more = {revocation for revocation in sets.standing if is_undone(revocation, sets)}
        if not more:
            return undone, sets
        undone |= more  # repeat, because revocations that these had voided are valid again


def _removals_by(key: bytes, since: float, statements: Statements, seniority: Seniority) -> set[StatementId]:
    """The removals of other hosts that the host ``key`` has signed, and that arrived after a time."""
    return {
        removal.id
        for removal in statements.of(REMOVAL)
        if removal.signer == key and removal.slot != key and seniority.joined(action_id(removal.id)) >= since
    }


def _has_expelled_us(
    terms: Terms, undone: Set[Revoked], removals: Set[StatementId], before: MemberSets
) -> bool:
    """Whether the revoked host has expelled or removed this host, and that is undone now."""
    return any(statement_id.slot == terms.own for statement_id in removals) or any(
        revocation.by == terms.key and _expels(revocation, terms.own, before) for revocation in undone
    )


def _with_new_key(removals: Set[StatementId], revoked: bytes, view: View) -> set[bytes]:
    """The removed hosts whose peer ID now belongs to another key, so that they cannot be restored.

    A peer ID that the ``revoked`` host has taken is no obstacle, because that host is about to lose it.
    """

    def is_taken(key: bytes) -> bool:
        current_key = view.keys.get(view.hosts[key].name)  # of the present member with that peer ID
        return current_key not in (None, revoked, key)

    removed = {statement_id.slot for statement_id in removals} & view.hosts.keys()
    return set(filter(is_taken, removed))


def _admissions(statements: Statements) -> list[_Admitted]:
    return [
        _Admitted(
            key=signed.slot,
            signer=signed.signer,
            by=admission.inviter or signed.signer,
            has_token=bool(admission.invitation),
        )
        for signed, admission in contents(statements, ADMISSION, Admission)
    ]


def _reached_without(revoked: bytes, own: bytes, admitted: list[_Admitted]) -> set[bytes]:
    """The hosts that a chain of admissions reaches from this host without involving ``revoked``.

    The result includes this host.
    """
    reached = {own}
    while new := {edge.key for edge in admitted if edge.is_backed_by(reached)} - reached - {revoked}:
        reached |= new
    return reached


def _spared(
    terms: Terms, dependents: Set[bytes], admitted: list[_Admitted], seniority: Seniority
) -> Set[bytes]:
    """The hosts that stay even if they are recent dependents. There are none if the user specifies a time."""
    if terms.since is not None:
        return frozenset()
    # If this host joined only through the target, all other hosts may seem to be the target's dependents.
    if _is_admitted_only_by(terms, admitted, seniority):
        return dependents
    # A host often admits a newcomer that has another member's join token. So if the target's admission names
    # such a token, believe it, and count the admission as made by the token's creator.
    return _reached_without(terms.key, terms.own, [edge._replace(signer=edge.by) for edge in admitted])


def _without_token(
    newcomers: Set[bytes], present: Set[bytes], admitted: list[_Admitted], seniority: Seniority
) -> set[bytes]:
    """The ``newcomers`` that may have joined with the password.

    A newcomer is cleared if it used a join token, and both the token's creator and the admitting host are not
    suspect themselves.
    """
    trusted = set(present - newcomers)
    for admission in sorted(admitted, key=lambda admission: seniority.rank(admission.key)):
        if admission.has_token and admission.key in newcomers and admission.is_backed_by(trusted):
            trusted.add(admission.key)
    return set(newcomers - trusted)


def _is_admitted_only_by(terms: Terms, admitted: list[_Admitted], seniority: Seniority) -> bool:
    """Whether all admissions of this host by senior hosts involve the revoked host."""
    rank = seniority.rank
    ours = [edge for edge in admitted if edge.key == terms.own and rank(edge.by) < rank(terms.own)]
    return bool(ours) and all(terms.key in (edge.signer, edge.by) for edge in ours)


def _draft(kind: int, signer: bytes, slot: bytes, body: bytes) -> Statement:
    """A statement that gets its version and signature only in ``carry_out``."""
    return Statement(kind=kind, signer=signer, slot=slot, version=0, body=body)


def _revocations(terms: Terms, stay: Set[bytes], view: View, sets: MemberSets) -> list[Statement]:
    """The drafts of the revocation: one by this host, and a second by the owner key if that is used."""
    host = view.hosts[terms.key]
    # A host with older Unicode tables finds a new character unprintable, and would ignore the revocation.
    nickname = host.nickname if host.nickname.isascii() else ""
    body = write(Revocation(name=int(host.name), nickname=nickname, stay=marks(stay), knew=sets.knew))
    return [
        _draft(REVOCATION, signer, slot=terms.key, body=body) for signer in (terms.own, terms.owner) if signer
    ]


def _own_admission(own: bytes, statements: Statements, view: View) -> Statement:
    removals = times_removed(statements, view.sets.members, own)
    admission = Admission(name=int(view.hosts[own].name), removals=removals)  # undoes all these removals
    return _draft(ADMISSION, own, slot=own, body=write(admission))


def _readmissions(terms: Terms, after: View, store: StatementStore) -> list[Statement]:
    """New admissions for the hosts whose membership would otherwise depend on a host that is expelled now.

    Such a host joined after an earlier revocation, so it is not in that revocation's list of hosts that stay.
    It is a member only because its admission shows knowledge of that revocation. The expelled signer could
    still change that admission.
    """
    signer, trusted = terms.owner or terms.own, after.sets.members | {store.seniority.owner}
    # For each host that an untrusted signer has admitted: that signer.
    admitters = {signed.slot: signed.signer for signed in store.of(ADMISSION) if signed.signer not in trusted}
    readmissions = []
    for key in sorted(admitters.keys() & (after.present - {signer})):
        # List only the revocations from before the host joined. A later revocation must still be able to
        # exclude the host, if the user repeats it with ``since``.
        before_it_joined = (earlier for earlier in after.sets.standing if mark(key) not in earlier.stay)
        if knew := revocation_ids(before_it_joined):
            existing = store.statements.all.get(StatementId(ADMISSION, signer, key))
            new = Admission(int(after.hosts[key].name), at=int(store.now.wall), inviter=admitters[key])
            admission = replace((existing and read(existing, Admission)) or new, knew=knew)
            readmissions.append(_draft(ADMISSION, signer, slot=key, body=write(admission)))
    return readmissions


def _ephemeral_revocations(own: bytes, after: View, store: StatementStore) -> list[Statement]:
    """This host's copies of the revocations of ephemeral hosts that the newly expelled hosts have signed.

    The originals become void, and a sponsor that has missed them would keep the lease. A revocation is copied
    only if it ends a lease that a member sponsors, so that a compromised host cannot fill this host's quota.
    """
    members, expelled = after.sets.members, store.sets.members - after.sets.members
    leases = [lease for signed, lease in contents(store.statements, LEASE, Lease) if signed.signer in members]
    # A ``TokenEnd`` that ``revokes`` names either one ephemeral host's key, or the join token of several.
    leased = {public for lease in leases for public in (lease.key, lease.token)}
    ends = contents(store.statements, TOKEN_END, TokenEnd)
    revoked = {end.public for signed, end in ends if end.revokes and signed.signer in expelled}
    return [
        _draft(TOKEN_END, own, slot=key, body=write(TokenEnd(key, revokes=True)))
        for key in sorted(revoked & leased)
    ]


def _view_with(drafts: list[Statement], own: bytes, statements: Statements, seniority: Seniority) -> View:
    """The view that results if these drafts are added to the statements."""
    together = statements.without(frozenset())  # a copy
    for draft in drafts:
        together.put(draft)
    return compute_view(compute_members(own, together, seniority), together, seniority)
