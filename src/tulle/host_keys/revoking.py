"""Computes the effects of revoking a host: which hosts are excluded with it, and which are restored.

An *excluded* host is not revoked: it must be admitted again, and may keep its key.
"""

import math

from tulle.errors import UserError
from tulle.host_keys.former_hosts import DAY
from tulle.host_keys.host_key import HostKey, fingerprint
from tulle.host_keys.members import compute_members, compute_view, contents, reachable
from tulle.host_keys.revocations import MAX_EACH, Admitted, Revoked
from tulle.host_keys.statement import ADMISSION, REMOVAL, REVOCATION
from tulle.host_keys.statement_contents import Admission, Marks, Revocation, action_id, mark, marks, write
from tulle.host_keys.statement_store import StatementStore


class Revoking:
    """The revocation of the host with this key, and of what it did after ``since`` (Unix time).

    ``since`` None means the last day. In that case, if this host was also admitted through the revoked host,
    all other hosts stay, because they may be the whole cluster. ``owner``: the owner key, if it is used.
    """

    def __init__(self, store: StatementStore, key: bytes, since: float | None, owner: HostKey | None) -> None:
        own = store.own.public
        if key == own:
            raise UserError("a host cannot revoke itself: run `tulle host revoke` on another one")
        if key not in store.view.hosts:
            raise UserError(f"no host with the key {fingerprint(key)} is known", 404)
        if owner is not None and owner.public != store.seniority.owner:
            raise UserError("this is not the owner key of this cluster", 409)
        self._store, self._key, self._owner, self._since = store, key, owner, since
        joined, rank = store.seniority.joined, store.seniority.rank

        def is_undone(revocation: Revoked, counted: Marks) -> bool:
            is_theirs = revocation.by == key and since is not None and joined(revocation.id) >= since
            outranked = owner is not None or rank(own) < rank(revocation.by)
            return is_theirs or (outranked and mark(own) not in counted)

        everybody = store.sets.confirmed.union(store.sets.in_force)
        authors = {own, owner.public if owner is not None else own}
        replaced = {
            revocation for revocation in everybody if revocation.key == key and revocation.by in authors
        }
        undone = replaced if since is not None else set()
        self._sets = compute_members(own, store.statements, store.seniority, without=undone)
        counted = frozenset((mark(own),))
        while more := {
            revocation
            for revocation in self._sets.confirmed.union(self._sets.in_force)
            if is_undone(revocation, self._sets.in_force.get(revocation, counted))
        }:
            undone |= more  # without these, others may be valid that were void
            self._sets = compute_members(own, store.statements, store.seniority, without=undone)
        self._confirmed = {revocation.id for revocation in self._sets.confirmed.union(self._sets.in_force)}
        self._rebels = {
            revocation.by
            for revocation in undone
            if mark(own) not in store.sets.in_force.get(revocation, {mark(own)})
        }
        recent = store.now.wall - DAY if since is None else since
        removals = {
            statement.place for statement in store.of(REMOVAL) if statement.signer == key != statement.slot
        }
        removals = {place for place in removals if joined(action_id(place)) >= recent}
        removed = {place.slot for place in removals}
        if own in removed:
            self._rebels.add(key)
        view = compute_view(self._sets, store.statements.without(removals), store.seniority)
        self._present = view.present - {
            key,
            *(removed_key for removed_key in removed & view.present if self._has_new_key(removed_key)),
        }
        admitted = [
            Admitted(found.inviter or statement.signer, statement.slot, frozenset())
            for statement, found in contents(store.statements, ADMISSION, Admission)
        ]
        self.guests = self._present - reachable(own, admitted, without=key)
        """Hosts that were admitted only through the revoked host."""
        older = {
            admission.by for admission in admitted if admission.key == own and rank(admission.by) < rank(own)
        }
        doubtful = math.inf if since is None and older == {key} else recent
        self.excluded = {guest for guest in self.guests if joined(guest) >= doubtful}
        """The ``guests`` that joined after ``since``. They must be admitted again."""
        self.restored = self._present - self.excluded - store.view.present
        """Hosts that are members again, because the revoked host had revoked or removed them."""
        self.kept_out = {
            revocation.key
            for revocation in self._sets.confirmed.union(self._sets.in_force)
            if revocation.by == key
        }
        """Hosts that the revoked host had revoked, and that stay revoked."""

    def _has_new_key(self, removed: bytes) -> bool:
        """Whether the peer ID of this removed host now belongs to another key."""
        now = self._store.view
        return now.keys.get(now.hosts[removed].name, self._key) not in (self._key, removed)

    @property
    def is_allowed(self) -> bool:
        """Whether this host is a member or has the owner key, or outranks the host that revoked or excluded
        it."""
        members = self._sets.members if self._key in self._rebels else self._store.view.present
        return self._owner is not None or self._store.own.public in members

    def carry_out(self) -> None:
        """Publish the revocation, also with the owner key if there is one. Raises UserError."""
        store, key, owner = self._store, self._key, self._owner
        by = store.sets.revoked.get(key)
        is_done = by == store.own.public or (by is not None and not store.view.outdated())
        changes_more = self._since is not None and (self.restored or self.excluded & store.view.present)
        if is_done and not changes_more and (owner is None or by == owner.public):
            raise UserError(f"{store.label(key)} is revoked already", 409)
        earlier = {
            statement.slot for statement in store.of(REVOCATION) if statement.signer == store.own.public
        }
        if len(earlier - {key}) >= MAX_EACH:
            raise UserError(
                f"this host has revoked {MAX_EACH} hosts, and no more are possible: use another", 409
            )
        stay = (self._present | {store.own.public}) - self.excluded - {key}
        host = store.view.hosts[key]
        body = write(
            Revocation(int(host.name), host.nickname, marks(stay), b"".join(sorted(self._confirmed)))
        )
        store.make_statement(REVOCATION, key, body)  # versions up to 0.3.3 do not know the owner key
        if owner is not None:
            store.make_statement(REVOCATION, key, body, signer=owner)
