"""The gossip channel for the members of the cluster and its password.

Hosts publish signed statements (``statement``, ``statement_contents``), from which every host computes the
same members (``members``). Peers that do not know this channel forward it unread.

``MembersChannel`` exchanges the statements. Its ``gatekeeper`` decides which hosts may connect, and its
``commands`` change the members.
"""

from collections.abc import Collection, Hashable, Iterable
from random import Random

from tulle.instant import Instant
from tulle.membership.change_reporter import ChangeReporter
from tulle.membership.commands import MemberCommands
from tulle.membership.gatekeeper import Gatekeeper, ThisHost
from tulle.membership.member_events import Event
from tulle.membership.members import View
from tulle.membership.open_invitations import OpenInvitations
from tulle.membership.password_manager import PasswordManager
from tulle.membership.password_requests import decode as decode_request
from tulle.membership.seniority_exchange import SeniorityExchange
from tulle.membership.statement import EPHEMERAL_INVITATION, HOST, INVITATION, REVOCATION, StatementId, decode
from tulle.membership.statement_store import StatementStore
from tulle.mesh.channel import Keys, Merged, Outgoing
from tulle.mesh.peername import PeerName

__all__ = ["MembersChannel", "ThisHost"]


class MembersChannel:
    """Gossips this host's replica of the statements, and publishes its *description*: the statement of the
    kind HOST, in which a host describes itself.

    ``records`` were saved by earlier runs, each as its kind, key and value. The code calls a join token an
    invitation. *Seniority* is the order in which the members joined, which decides disputes between them.
    """

    name = "tulle-members"

    def __init__(self, me: ThisHost, rng: Random, records: Iterable[tuple[str, str, bytes]] = ()) -> None:
        saved = list(records)
        self.own, self.is_ephemeral, self.rng = me.key, me.is_ephemeral, rng
        # An ephemeral host derives all trust from the key of its join token's creator.
        root = me.invitation.key if me.invitation is not None and me.is_ephemeral else b""
        self._store = store = StatementStore(me.key, me.joins, rng, saved, root)
        self._passwords = PasswordManager(store, me.name, me.password, saved)
        self._invitations = OpenInvitations(store, saved)
        self.gatekeeper = gatekeeper = Gatekeeper(me, store, self._passwords, self._invitations, saved)
        self.sponsor, self.description = gatekeeper.sponsor, gatekeeper.description
        self.commands = MemberCommands(gatekeeper, store, self._passwords, self._invitations, me.name)
        self.outbox: list[Outgoing] = store.outbox
        self._join_times = SeniorityExchange(store)
        self._changes = ChangeReporter(gatekeeper, store, me.name)
        self._reported: View | None = None
        """The view of the members that ``collect`` last acted on."""

    @property
    def view(self) -> View:
        return self._store.view

    @property
    def has_events(self) -> bool:
        """Whether events wait for ``collect``. They include the records that are not saved yet."""
        return bool(self._store.events)

    @property
    def known(self) -> int:
        """The number of stored statements."""
        return len(self._store)

    @property
    def revocation_count(self) -> int:
        return len(self._store.of(REVOCATION))

    # -- what hosts publish ----------------------------------------------------------------------------------

    def publish(self, purpose: str, value: bytes) -> None:
        """Publish a value, such as a public key, in this host's signed description.

        ``purpose`` is the name under which other hosts find it with ``published``. The value b"" removes it.
        """
        self.description.set_value(purpose, value)

    def published(self, peer: PeerName, purpose: str) -> bytes | None:
        """The value that the member with this peer ID has published; None if there is none."""
        key = self.view.keys.get(peer, b"")
        host = self.view.descriptions.get(key)  # these two tables have only the permanent hosts
        if (ephemeral := self.view.ephemeral.get(peer)) is not None and not ephemeral.lease.ended:
            host = ephemeral.description
        return None if host is None else host.values.get(purpose)

    # -- calls of the node -----------------------------------------------------------------------------------

    def known_peers(self, names: Collection[PeerName]) -> None:
        """Set the collection of all peers in the topology, which is updated in place."""
        self._passwords.peers = names

    def tick(self, now: Instant) -> None:
        """Publish what is due."""
        self._store.now = now
        if self._store.seniority.begin(now):  # this host's join time was corrected
            self._store.changed(sets=True)  # the members depend on it, so compute them again
        self.description.tick(now.mono)
        self._passwords.tick(now)
        self._invitations.tick(now)
        self._join_times.tick(now, self._passwords.peers)

    def next_deadline(self) -> float:
        parts = (self.description, self._passwords, self._invitations, self._join_times)
        return min(part.next_deadline() for part in parts)

    def collect(self, now: Instant) -> list[Event]:
        """The events since the last call. After a change, it first updates what depends on the members."""
        store = self._store
        store.now = now
        if store.view is not self._reported or now.wall >= store.clean_at:
            store.learn()  # record when new hosts have joined
            if self.gatekeeper.token is not None:  # this host's own join token
                self.gatekeeper.token.record_use()  # before ``clean``, which may drop the evidence of its use
            store.clean()  # forget obsolete statements
            self._passwords.update(now)
            self._invitations.update(now)
            self._changes.report()
            self._reported = store.view
        events, store.events = store.events, []
        return events

    # -- the channel -----------------------------------------------------------------------------------------

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self._store.encode_all()

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        return self._store.encode_some(keys)

    def fingerprints(self) -> dict[Hashable, bytes]:
        """The signature of each statement, so that hosts can exchange only the statements that differ.

        ``mesh.gossip.bucket_sync`` does that. It matters here because removals are never deleted, so the
        state grows with the cluster's age.
        """
        return {
            statement_id: statement.signature
            for statement_id, statement in self._store.statements.all.items()
        }

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Store received statements. Raises BadMessage."""
        received = decode(payload)
        self._store.now = now
        fresh = self._store.receive(received)
        if broadcast:  # only new statements are broadcast, so these join tokens get their full lifetime
            kinds = INVITATION, EPHEMERAL_INVITATION
            made = {statement.id for statement in received if statement.kind in kinds}
            self._invitations.just_made |= made & fresh
        own_description = StatementId(kind=HOST, signer=self.own.public, slot=b"")
        if own_description in fresh:  # another host has sent a newer description with this host's key
            self.description.replaced()  # publish less often, because that host may be a clone
        return Merged(received=self._store.known(received), fresh=fresh)

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Handle another member's request or response. Raises BadMessage."""
        message = decode_request(payload)  # each of the two receivers ignores the other's messages
        self._passwords.receive(message, src)
        self._join_times.receive(message, src)
