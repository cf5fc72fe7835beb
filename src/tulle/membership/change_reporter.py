"""Turns changes of the cluster's members and password into events and log lines, each reported once.

- A host was revoked: a warning.
- A revocation is *overruled*, which means void because its author was revoked too: a warning.
- The set of expelled and removed hosts has changed: ``FormerMembers``, on which the node closes their
  connections and drops their frames. Hosts that left voluntarily are not in that set, unless they are
  revoked. If this host is revoked itself, the set has all other hosts.
- The password has changed: ``PasswordChanged``.
"""

from tulle.membership.gatekeeper import Gatekeeper
from tulle.membership.member_events import FormerMembers, PasswordChanged
from tulle.membership.statement_store import StatementStore
from tulle.mesh.peername import PeerName


class ChangeReporter:
    """Compares the members and the password with what it last reported.

    ``store`` has the members, and collects the events. The gatekeeper ``members`` is used only for its
    passwords: ``given`` at launch, ``changed_password`` from gossip, and the current ``password``. ``name``
    is this host's peer ID.
    """

    def __init__(self, members: Gatekeeper, store: StatementStore, name: PeerName) -> None:
        self._members, self._store, self._name = members, store, name
        # The state at the last ``report``:
        self._former: frozenset[PeerName] = frozenset()
        self._revoked = frozenset(store.sets.revoked)
        self._overruled = frozenset(store.sets.overruled)
        self._password = members.password
        self._had_password = bool(members.given or members.changed_password)
        """False while a host that joined with a token waits for its first password, whose arrival is not
        logged as a change.
        """

    def report(self) -> None:
        """Append an event or a log line to the store for each change since the last call."""
        view, password = self._store.view, self._members.password
        # ``revoked`` and ``overruled`` map a host's public key to the key of its revoker.
        revoked = view.sets.revoked
        for key in sorted(revoked.keys() - self._revoked):
            who, by = self._store.label(key), self._store.label(revoked[key])
            self._store.log("warning", f"{who} was revoked by {by}")
        self._revoked = frozenset(revoked)
        overruled = view.sets.overruled
        for key in sorted(overruled.keys() - self._overruled):
            who, by = self._store.label(key), self._store.label(overruled[key])
            self._store.log("warning", f"{who} stays a member: {by} revoked it, but was revoked itself")
        self._overruled = frozenset(overruled)

        all_peer_ids = frozenset(host.name for host in view.hosts.values())
        is_revoked_itself = self._store.own.public in revoked
        former_members = (all_peer_ids if is_revoked_itself else view.former_members) - {self._name}
        if former_members != self._former:
            self._former = former_members
            self._store.events.append(FormerMembers(former_members))

        if password != self._password:
            self._password = password
            self._store.events.append(PasswordChanged())
            if self._members.changed_password is not None and self._had_password:
                self._store.log("info", "the password of the cluster was changed")
            self._had_password |= self._members.changed_password is not None
