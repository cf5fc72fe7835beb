"""The gossip channel for the members of the cluster and its password.

Hosts publish signed statements (``statement``, ``statement_contents``), from which every host computes the
same members (``members``). Peers that do not know this channel forward it unread.
"""

import math
from collections.abc import Collection, Iterable, Sequence
from random import Random

import msgspec

from tulle.errors import BadMessage, UserError
from tulle.host_keys.admission_chain import chain
from tulle.host_keys.admitted_by import Origin, origins
from tulle.host_keys.handshake import NOT_INVITED
from tulle.host_keys.host_key import HostKey, fingerprint
from tulle.host_keys.invitation import Invitation
from tulle.host_keys.joining import LearnSeniority
from tulle.host_keys.member_events import Event, FormerMembers, PasswordChanged
from tulle.host_keys.members import View, times_removed
from tulle.host_keys.open_invitations import MAX_NUMBER as MAX_INVITATIONS
from tulle.host_keys.open_invitations import OpenInvitations, OpenToken
from tulle.host_keys.password_manager import PasswordManager
from tulle.host_keys.password_requests import decode as decode_request
from tulle.host_keys.records import stored_revocations
from tulle.host_keys.revoking import Revoking
from tulle.host_keys.sponsor import Sponsor
from tulle.host_keys.statement import (
    ADMISSION,
    EPHEMERAL_INVITATION,
    HOST,
    INVITATION,
    REMOVAL,
    REVOCATION,
    Slot,
    decode,
    encode,
)
from tulle.host_keys.statement_contents import (
    MAX_REMOVALS,
    MAX_TEXT,
    MAX_VALUE,
    MAX_VALUES,
    Admission,
    Host,
    Lease,
    Removal,
    mark,
    marks,
    read,
    write,
)
from tulle.host_keys.statement_store import StatementStore
from tulle.instant import Instant
from tulle.kubernetes_remedies import RESET_NODE
from tulle.mesh.channel import Keys, Merged, Outgoing
from tulle.mesh.peername import PeerName, format_name

MIN_INTERVAL, MAX_INTERVAL = 0.2, 60.0
"""Minimum and maximum seconds between two descriptions of this host. The interval grows while another host
uses the same key, because each replaces the other's description."""

MAX_EVIDENCE, MAX_SIGNED = 24 * 1024, 200
"""Maximum bytes of revocations in the evidence, and the overhead of a statement besides its body."""

NOT_JOINED = (
    "this host has not reached the cluster that invited it: `tulle host connect HOST` connects it to a host"
    " of that cluster, and `tulle status connections` shows why"
)
NOT_PERMANENT = "this host is ephemeral and cannot change who is in the cluster; run this on a permanent host"


class ThisHost(msgspec.Struct, frozen=True):
    """``password``: the password given at launch; None: the host joined with a join token.

    ``joins``: it was launched to connect to others, which were there before.
    ``kubernetes``: it is a Kubernetes node, where remedies differ.
    """

    key: HostKey
    name: PeerName
    nickname: str
    password: bytes | None
    invitation: Invitation | None = None
    joins: bool = False
    kubernetes: bool = False


def _old_password(me: ThisHost) -> str:
    move = "" if me.kubernetes else ". To move this host to another cluster, run `tulle cluster leave` first"
    return (
        "the password that this host was launched with is not the current one and is ignored: the host is"
        " known by its key. To change the password of all hosts, run `tulle cluster rotate --password-file"
        f" FILE`{move}"
    )


def _readmit(me: ThisHost) -> str:
    if me.kubernetes:
        return f"to admit a node again, {RESET_NODE}"
    return (
        "to admit it again, run `tulle cluster leave --force` on it, and join it with the current password or"
        " a join token"
    )


class MembersChannel:
    """The channel "tulle-members"; implements ``Membership``. ``records`` were saved by earlier runs."""

    name = "tulle-members"

    def __init__(self, me: ThisHost, rng: Random, records: Iterable[tuple[str, str, bytes]] = ()) -> None:
        saved = list(records)
        self.own = me.key
        self._me = me
        self.rng = rng
        root = me.invitation.key if me.invitation is not None and me.invitation.is_ephemeral else b""
        self.is_ephemeral = bool(root)
        self.admissions = 0
        """How often another host has taken this host for a new one, and accepted its join token."""
        self._store = StatementStore(me.key, me.joins, rng, saved, root)
        self.sponsor = Sponsor(self._store)
        self.outbox: list[Outgoing] = self._store.outbox
        self._passwords = PasswordManager(self._store, me.name, me.password, saved)
        self._invitations = OpenInvitations(self._store, saved)
        self._learning = LearnSeniority(self._store)
        self._damaged_revocations = set(stored_revocations(saved)) - self._store.statements.all.keys()
        self._values: dict[str, bytes] = {}
        self._left = False
        self._interval = MIN_INTERVAL
        self._published_at = -math.inf
        self._reported: View | None = None
        """The state whose consequences were last reported."""
        self._reported_former: frozenset[PeerName] = frozenset()
        self._reported_revoked = frozenset(self.view.sets.revoked)
        self._reported_overruled = frozenset(self.view.sets.overruled)
        self._reported_password = self.password
        self._had_password = bool(me.password or self.changed_password)
        if me.invitation is not None and me.invitation.key not in self.view.sets.known:
            self.admit(me.invitation.inviter, me.invitation.key)
        if me.password is not None and self.view.password is not None and me.password != self.password:
            self._store.log("info", _old_password(me))

    @property
    def view(self) -> View:
        """The current state of all members."""
        return self._store.view

    @property
    def has_events(self) -> bool:
        """Whether ``collect`` has records that it has not returned yet."""
        return bool(self._store.events)

    # -- membership, as the handshake asks -------------------------------------------------------------------

    @property
    def password(self) -> bytes:
        """The current password for new hosts; see ``PasswordManager``."""
        return self._passwords.password

    @property
    def given(self) -> bytes | None:
        """The password with which this host was started."""
        return self._me.password

    def password_for(self, name: PeerName, key: bytes) -> bytes | None:
        """See ``Membership``."""
        return self._passwords.password_for(self.is_member(name, key))

    @property
    def known(self) -> int:
        """The number of stored statements."""
        return len(self._store)

    @property
    def revocation_count(self) -> int:
        return len(self._store.of(REVOCATION))

    @property
    def changed_password(self) -> bytes | None:
        """The current password, if it was changed since the hosts were launched; else None."""
        return self._passwords.changed if self._store.is_member else None

    @property
    def has_joined(self) -> bool:
        """Whether this host was not invited, or has heard of the inviting host since.

        Before that, it may know the password of an earlier cluster.
        """
        return self._me.invitation is None or self._me.invitation.key in self.view.descriptions

    @property
    def problem(self) -> str:
        """Why this host is not a member, and what to do; "" if it is one."""
        own = self.own.public
        if self.is_revoked(own):
            return (
                f"this host was revoked by {self._revoker(own)}: {_readmit(self._me)}. Until then other hosts"
                f" refuse it{self._answer}"
            )
        if own in self.view.present or self._left or self.is_ephemeral:
            return ""
        return (
            "the other hosts refuse this one until it is admitted again: start it with the current"
            f" password, or run `tulle host invite` on another host{self._answer}"
        )

    def refuses(self, name: PeerName, key: bytes) -> str:
        """Why a host with this peer ID and key may not connect; "" if it may."""
        view = self.view
        if key in view.sets.revoked:
            return f"{self._store.label(key)} was revoked by {self._revoker(key)}: {_readmit(self._me)}"
        self._damaged_revocations = {
            place for place in self._damaged_revocations if place not in self._store.statements.all
        }
        if any(place.slot == key for place in self._damaged_revocations):
            return (
                f"{self._store.label(key)} was revoked, according to a damaged record: {_readmit(self._me)}"
            )
        if (ephemeral := view.ephemeral.get(name)) is not None and view.key_of(name) != key:
            if ephemeral.lease.ended:
                return f"the ephemeral host {ephemeral.nickname} is being removed, or was revoked"
            return f"the peer ID {format_name(name)} belongs to an ephemeral host with another key"
        host = view.descriptions.get(key)
        if host is not None and host.name != name and host.name in self._passwords.peers:
            return (
                f"{self._store.label(key)} is connected and has the same key, so one of the two is a copy of"
                " the other: on the copy, stop the daemon, remove its state directory and join again. If"
                " somebody else may have made the copy, revoke this host: the key stays valid until then"
            )
        known, rank = view.keys.get(name, key), self._store.seniority.rank
        if known == key or rank(key) < rank(known):
            return ""
        reset = RESET_NODE if self._me.kubernetes else "run `tulle cluster leave` on the copy"
        return (
            f"the name {format_name(name)} belongs to a host with the key {fingerprint(known)}, and this one"
            f" has {fingerprint(key)}. If it is a copy of that host, {reset}."
            " If it is the same host and has lost its key, run `tulle host forget --key"
            f" {format_name(name)}` on another host, and start this host with the current password"
        )

    def is_revoked(self, key: bytes) -> bool:
        """Whether the host with this key was revoked, as far as is known here."""
        return key in self.view.sets.revoked

    def is_member(self, name: PeerName, key: bytes) -> bool:
        """Whether this key was admitted, so that no password is needed."""
        if name in self.view.ephemeral:
            return self.view.key_of(name) == key
        return key in self.view.present and self.view.keys.get(name, key) == key

    def has_key(self, name: PeerName) -> bool:
        """Whether this peer ID belongs to a key. Then hosts without a key may not use it."""
        return name in self.view.keys or name in self.view.ephemeral

    @property
    def invitation(self) -> Invitation | None:
        """The join token of this host, until it was admitted with it and knows the password.

        An ephemeral host keeps it, to join again after it was removed.
        """
        invitation = self._me.invitation
        if self.is_ephemeral:
            return None if self._left else invitation
        if self.is_revoked(self.own.public):  # others would report the used token instead of the revocation
            return None
        if invitation is None or (self.changed_password and self._was_admitted_with(invitation.proof.public)):
            return None
        return invitation

    def invited_by(self, invitation: bytes, key: bytes) -> bytes:
        """The host key of the member that created the join token with this public key.

        b"" if it is unknown, has expired, was cancelled, or was used up by a host with another key.
        """
        return b"" if self.is_ephemeral else self._invitations.terms(invitation, key)[0]

    def was_admitted(self) -> None:
        """See ``Membership``."""
        self.admissions += 1

    def admit(self, name: PeerName, key: bytes, invitation: bytes = b"") -> None:
        """Admit a host that has proved the password or this join token. Raises BadMessage."""
        inviter, lease = self._invitations.terms(invitation, key) if invitation else (b"", 0)
        if self.is_ephemeral:
            raise BadMessage("an ephemeral host admits nobody; connect to a permanent host")
        if invitation and not inviter:  # it has ended during the handshake
            raise BadMessage(NOT_INVITED)
        if not lease:
            self._admit_permanent(name, key, invitation, inviter)
        elif reason := self.problem or self.refuses(name, key) or self.sponsor.refusal(name, key):
            raise BadMessage(reason)
        else:
            self.sponsor.publish(Lease(int(name), key, lease, invitation, inviter))
        if inviter:
            self._invitations.end(invitation, used_by=key)

    def _admit_permanent(self, name: PeerName, key: bytes, invitation: bytes, inviter: bytes) -> None:
        store, sets = self._store, self.view.sets
        removed = times_removed(store.statements, sets.members, key)
        wall = int(store.now.wall)
        if self.own.public in self.view.present:
            after, knew = marks(sets.revoked), sets.knew
        # this host may accept an old password, so this admission must not take effect when it is a member
        # again
        else:
            after, knew = b"", b""
        admission = Admission(int(name), after, invitation, knew, wall, removed, inviter)
        store.make_statement(ADMISSION, key, write(admission), version=wall)

    def evidence(self, key: bytes) -> bytes:
        """See ``Membership``."""
        leases = (host.lease for host in self.view.ephemeral.values() if not host.lease.ended)
        root = next((lease.inviter for lease in leases if lease.key == key), key)
        if root not in self.view.sets.known or self.is_revoked(key):
            return b""
        proof = chain(self._store.of(ADMISSION), root, self.own.public)
        room = MAX_EVIDENCE
        for revocation in self._store.of(REVOCATION):
            room -= len(revocation.body) + MAX_SIGNED
            if room >= 0 and revocation.slot in self.view.sets.revoked:
                proof.append(revocation)
        return encode(proof)[0] if proof else b""

    def receive_evidence(self, statements: bytes, sender: bytes) -> None:
        """Store the ``evidence`` of the host with the key ``sender``; may be empty. Raises BadMessage.

        The sender is not authenticated yet, so only admissions by members are accepted. If the sender is not
        a member here, revocations that restore its membership are accepted too: revocations of the host that
        revoked it. If these would end this host's own membership, it accepts them only if it was launched to
        rejoin that cluster.
        """
        received = decode(statements) if statements else []
        for statement in received:
            if statement.kind == ADMISSION and statement.signer in self.view.present:
                self._store.receive([statement])
        if sender not in self.view.present:
            revocations = [statement for statement in received if statement.kind == REVOCATION]
            members = self._store.members_with(revocations)
            if sender in members and (self.own.public in members or self._asks_to_join):
                self._store.receive(revocations)

    def revocation(self, key: bytes) -> bytes:
        """The revocation of the host with this key, for that host itself; b"" if there is none."""
        by = self.view.sets.revoked.get(key)
        matching = [
            statement
            for statement in self._store.of(REVOCATION)
            if (statement.signer, statement.slot) == (by, key)
        ]
        return encode(matching)[0] if matching else b""

    def receive_refusal(self, revocation: bytes) -> None:
        """Store the ``revocation`` of this host; may be empty. Raises BadMessage."""
        received = decode(revocation) if revocation else []
        self._store.receive(
            statement
            for statement in received
            if (statement.kind, statement.slot) == (REVOCATION, self.own.public)
        )

    # -- what hosts publish ----------------------------------------------------------------------------------

    def publish(self, purpose: str, value: bytes) -> None:
        """Publish a signed value of this host, such as a public key; b"" removes it."""
        values = {key: data for key, data in {**self._values, purpose: value}.items() if data}
        if len(values) > MAX_VALUES or len(value) > MAX_VALUE or len(purpose) > MAX_TEXT:
            raise ValueError(f"a host publishes {MAX_VALUES} values of {MAX_VALUE} bytes at most")
        self._values = values

    def published(self, peer: PeerName, purpose: str) -> bytes | None:
        """The value that the member with this peer ID has published; None if there is none."""
        host = self.view.descriptions.get(self.view.keys.get(peer, b""))
        if (ephemeral := self.view.ephemeral.get(peer)) is not None and not ephemeral.lease.ended:
            host = ephemeral.description
        return None if host is None else host.values.get(purpose)

    # -- operators -------------------------------------------------------------------------------------------

    def rotate(self, password: bytes) -> None:
        """Change the password of all hosts. Raises UserError if this host is not a member."""
        self._must_be_member()
        self._passwords.change(password)

    def revoking(self, key: bytes, since: float | None = None, owner: HostKey | None = None) -> Revoking:
        """Prepare to revoke the host with this key, and what it did after ``since``. Raises UserError."""
        self.require_permanent()
        return Revoking(self._store, key, since, owner)

    def revoke(
        self, key: bytes, password: bytes, since: float | None = None, owner: HostKey | None = None
    ) -> None:
        """Revoke the host with this key, and change the password. Raises UserError.

        See ``revoking``. With the ``owner`` key, the revocation is valid regardless of other revocations.
        """
        revoking = self.revoking(key, since, owner)
        if not revoking.is_allowed:
            self._must_be_member()
        if password == self.password:
            raise UserError("this password is the current one, which the revoked host knows: choose another")
        revoking.carry_out()
        self._passwords.change(password)

    def set_founders(self, order: Sequence[bytes], at: int) -> None:
        """See ``Seniority.set_founders``."""
        self._store.seniority.set_founders(order, at)
        self._store.changed(sets=True)

    def set_owner(self, public: bytes) -> None:
        """Announce an owner key, which outranks all hosts. Raises UserError."""
        self._must_be_member()
        seniority, view = self._store.seniority, self.view
        if seniority.owner:
            raise UserError("this cluster has an owner key already, which cannot be replaced", 409)
        first = seniority.first(view.descriptions)
        if first != self.own.public:
            raise UserError(
                f"run this on {self._store.label(first)}, which joined first: the others believe only that"
                " host which key is the owner's",
                409,
            )
        seniority.set_owner(public)
        self._store.learn()

    def invite(self, seconds: int, now: Instant, reusable: bool = False, lease: int = 0) -> Invitation:
        """Create a join token; with a ``lease``, for ephemeral hosts. Raises UserError on a former member."""
        self._must_be_member()
        if self.view.password is None:
            self._passwords.change(
                self.password
            )  # publishes the same password, so that the new host can get it
        return self._invitations.invite(self._me.name, seconds, now, reusable, lease)

    def join_tokens(self, now: Instant) -> list[OpenToken]:
        """The join tokens that would admit a new host."""
        return self._invitations.usable(now)

    def cancel_token(self, public: bytes, revoke: bool = False) -> None:
        """Cancel the join token with this public key on all hosts. Raises UserError on a former member.

        ``revoke``: also expel its ephemeral hosts.
        """
        self._must_be_member()
        self._invitations.end(public)
        if revoke:
            self.sponsor.revoke(public)

    def revoke_ephemeral(self, name: PeerName) -> None:
        """Expel an ephemeral host, and cancel its join token. Raises UserError on a former member.

        Its key is recorded, because a sponsor that was removed and returns still has its lease.
        """
        lease = self.view.ephemeral[name].lease
        self.cancel_token(lease.token)
        self.sponsor.revoke(lease.key)

    def check_invitation_limit(self, now: Instant) -> None:
        """Raise UserError if ``invite`` would replace a join token that is still open."""
        if self._invitations.is_full(now):
            raise UserError(
                f"this host has {MAX_INVITATIONS} open invitations, which is the limit; cancel one with"
                " `tulle token rm`, or run this on another host",
                409,
            )

    def remove(self, name: PeerName) -> None:
        """Remove a host that no longer exists or has lost its key, until a member admits it again."""
        key = self.view.keys.get(name)
        if key is not None and key != self.own.public and self._store.is_member:
            self._remove(key)
        elif name in self.view.ephemeral and self._store.is_member:
            self.sponsor.end(name)

    def require_permanent(self) -> None:
        """Raise UserError on an ephemeral host. The other hosts would ignore its statements anyway."""
        if self.is_ephemeral:
            raise UserError(NOT_PERMANENT, 409)

    def outranks(self, key: bytes) -> bool:
        """Whether the host with this key joined before this host, and so wins if they revoke each other."""
        rank = self._store.seniority.rank
        return rank(key) < rank(self.own.public)

    def origins(self) -> dict[bytes, Origin]:
        """Which host admitted each host."""
        return origins(self._store.statements, self._store.seniority)

    def _remove(self, key: bytes) -> None:
        store = self._store
        versions = [statement.version for statement in store.of(HOST) if statement.signer == key]
        number = times_removed(store.statements, self.view.sets.members, key) + 1
        removal = Removal(max(versions, default=0), min(number, MAX_REMOVALS))
        store.make_statement(REMOVAL, key, write(removal))

    def leave(self) -> None:
        """Publish that this host leaves the cluster."""
        self._left = True
        if not self.is_ephemeral:
            self._publish_host()
            self._remove(self.own.public)

    # -- calls of the node -----------------------------------------------------------------------------------

    def known_peers(self, names: Collection[PeerName]) -> None:
        """Set the collection of all peers in the topology, which is updated in place."""
        self._passwords.peers = names

    def tick(self, now: Instant) -> None:
        """Publish what is due."""
        self._store.now = now
        if self._store.seniority.begin(now):
            self._store.changed(sets=True)
        if now.mono >= self._host_due():
            if now.mono > self._published_at + 2 * self._interval:
                self._interval = MIN_INTERVAL
            self._published_at = now.mono
            self._publish_host()
        self._passwords.tick(now)
        self._invitations.tick(now)
        self._learning.tick(now, self._passwords.peers)

    def next_deadline(self) -> float:
        """When to call ``tick`` next, by the monotonic clock."""
        others = (self._passwords, self._invitations, self._learning)
        return min(self._host_due(), *(part.next_deadline() for part in others))

    def collect(self, now: Instant) -> list[Event]:
        """The events since the last call."""
        store = self._store
        store.now = now
        if store.view is not self._reported or now.wall >= store.clean_at:
            store.learn()
            store.clean()
            self._passwords.update(now)
            self._invitations.update(now)
            self._report_changes(store.view)
            self._reported = store.view
        events, store.events = store.events, []
        return events

    # -- the channel -----------------------------------------------------------------------------------------

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self._store.encode_all()

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        return self._store.encode_some(keys)

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Store received statements. Raises BadMessage."""
        received = decode(payload)
        self._store.now = now
        fresh = self._store.receive(received)
        if broadcast:
            kinds = INVITATION, EPHEMERAL_INVITATION
            made = {statement.place for statement in received if statement.kind in kinds}
            self._invitations.just_made |= made & fresh
        if Slot(HOST, self.own.public, b"") in fresh:
            self._interval = min(2 * self._interval, MAX_INTERVAL)
        return Merged(self._store.known(received), fresh)

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Handle another member's request or response. Raises BadMessage."""
        message = decode_request(payload)
        self._passwords.receive(message, src)
        self._learning.receive(message, src)

    # -- inside ----------------------------------------------------------------------------------------------

    @property
    def _asks_to_join(self) -> bool:
        """Whether this host was launched with a join token, or with a password that differs from the stored
        password."""
        return self.invitation is not None or self._me.password not in (None, self.password)

    def _revoker(self, key: bytes) -> str:
        return self._store.label(self.view.sets.revoked[key])

    @property
    def _answer(self) -> str:
        """Advice for the operator if this host was revoked only by hosts that joined later; "" otherwise."""
        own, rank = self.own.public, self._store.seniority.rank
        by = [
            revocation.by
            for revocation, counted in self.view.sets.in_force.items()
            if mark(own) not in counted
        ]
        first = min(by, key=rank, default=own)
        if rank(first) <= rank(own):
            return ""
        return (
            f". If {self._store.label(first)} was wrong to expel it, run `tulle host revoke` on this host"
            " for that one, which joined later, then `tulle host connect` to another host"
        )

    def _was_admitted_with(self, invitation: bytes) -> bool:
        admissions = (
            read(statement, Admission)
            for statement in self._store.of(ADMISSION)
            if statement.slot == self.own.public
        )
        return any(admission is not None and admission.invitation == invitation for admission in admissions)

    def description(self) -> Host:
        """The description of this host. An ephemeral host's description is published by its sponsor."""
        if self.is_ephemeral:
            return Host(int(self._me.name), self._me.nickname, gone=self._left, values=self._values)
        values = dict(sorted({**self._values, **self._store.seniority.values()}.items()))
        return Host(int(self._me.name), self._me.nickname, self.view.changes, self._left, values)

    def _host_due(self) -> float:
        """When to publish the description; never if the published description is current."""
        known = self.is_ephemeral or self.view.descriptions.get(self.own.public) == self.description()
        return math.inf if known else self._published_at + self._interval

    def _publish_host(self) -> None:
        self._store.make_statement(HOST, b"", write(self.description()))

    def _report_changes(self, view: View) -> None:
        revoked = view.sets.revoked
        for key in sorted(revoked.keys() - self._reported_revoked):
            who, by = self._store.label(key), self._store.label(revoked[key])
            self._store.log("warning", f"{who} was revoked by {by}")
        self._reported_revoked = frozenset(revoked)
        overruled = view.sets.overruled
        for key in sorted(overruled.keys() - self._reported_overruled):
            who, by = self._store.label(key), self._store.label(overruled[key])
            self._store.log("warning", f"{who} stays a member: {by} revoked it, but was revoked itself")
        self._reported_overruled = frozenset(overruled)
        all_names = frozenset(host.name for host in view.hosts.values())
        former_members = (all_names if self.own.public in revoked else view.former_members) - {self._me.name}
        if former_members != self._reported_former:
            self._reported_former = former_members
            self._store.events.append(FormerMembers(former_members))
        if self.password != self._reported_password:
            self._reported_password = self.password
            self._store.events.append(PasswordChanged())
            if self.changed_password is not None and self._had_password:
                self._store.log("info", "the password of the cluster was changed")
            self._had_password |= self.changed_password is not None

    def _must_be_member(self) -> None:
        self.require_permanent()
        problem = self.problem or ("" if self.has_joined else NOT_JOINED)
        if problem:
            raise UserError(problem, 409)
