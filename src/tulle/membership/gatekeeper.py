"""Decides which hosts may connect, admits new hosts, and proves that this host is a member.

A handshake uses the gatekeeper in this order:

1. The ends exchange *evidence*: the statements that prove their membership, which the other end may not have
   received by gossip yet (``evidence``, ``receive_evidence``).
2. ``refuses`` rejects revoked keys, and peer IDs that belong to other keys.
3. If ``is_member`` is false, the peer must prove a join token (``invited_by``) or the password.
4. ``admit`` then publishes the peer's admission.

When the members change later, ``may_stay`` tells whether a connection can stay open.

Terms in the code:

- An ``invitation`` is a join token, or the token's public key.
- A statement's ``slot`` is its subject, such as the revoked key.
- A host is *expelled* if it was revoked, or excluded together with a revoked host.
- The *senior* of two hosts joined first, and has the lower ``rank``.
- ``own`` is this host's key pair, a ``key`` is a public host key, and a ``name`` is a peer ID.

The ``view`` is the membership that follows from all statements. Ephemeral hosts are only in ``ephemeral``:

    sets.known     the keys that were admitted at some time
    sets.members   the known keys that are not expelled
    present        the members that have not left or been removed either
    sets.revoked   the revoked keys, each with the key of its revoker
    keys           the key of each present member, by peer ID
    hosts          the peer ID and host name of each key
    descriptions   what each host has published about itself, by key
    ephemeral      the ephemeral hosts with their leases, by peer ID
"""

from collections.abc import Collection, Iterable
from itertools import takewhile

import msgspec

from tulle import remedies
from tulle.errors import BadMessage
from tulle.kubernetes_remedies import RESET_NODE
from tulle.membership.admission_chain import chain
from tulle.membership.handshake.handshake import NOT_INVITED
from tulle.membership.host_key import HostKey, fingerprint
from tulle.membership.invitation import Invitation
from tulle.membership.members import View, contents, times_removed
from tulle.membership.open_invitations import OpenInvitations
from tulle.membership.own_description import OwnDescription
from tulle.membership.own_token import OwnToken
from tulle.membership.password_manager import PasswordManager
from tulle.membership.records import stored_revocations
from tulle.membership.sponsor import Sponsor
from tulle.membership.statement import ADMISSION, REVOCATION, Statement, StatementId, decode, encode
from tulle.membership.statement_contents import Admission, Lease, mark, marks, write
from tulle.membership.statement_store import StatementStore
from tulle.mesh.peername import PeerName, format_name

MAX_EVIDENCE = 24 * 1024
"""Maximum bytes of revocations in the evidence."""


class ThisHost(msgspec.Struct, frozen=True):
    """This host's identity, and the credentials with which it was launched."""

    key: HostKey
    name: PeerName
    nickname: str
    password: bytes | None  # None: the host joined with a join token
    invitation: Invitation | None = None
    joins: bool = False  # it was launched to connect to other hosts, which were there before
    kubernetes: bool = False  # it is a Kubernetes node, so messages give other remedies

    @property
    def is_ephemeral(self) -> bool:
        return self.invitation is not None and self.invitation.is_ephemeral


def _ignored_password_text(me: ThisHost) -> str:
    move = "" if me.kubernetes else ". To move this host to another cluster, run `tulle cluster leave` first"
    return (
        "the password that this host was launched with is not the current one and is ignored: the host is"
        " known by its key. To change the password of all hosts, run `tulle cluster rotate --password-file"
        f" FILE`{move}"
    )


def _readmit(me: ThisHost) -> str:
    """The advice on how to admit a revoked host again."""
    if me.kubernetes:
        return f"to admit a node again, {RESET_NODE}"
    return (
        "to admit it again, run `tulle cluster leave --force` on it, and join it with the current password or"
        " a join token"
    )


class Gatekeeper:
    """Implements the handshake's ``Membership``. ``saved``: the records of earlier runs."""

    def __init__(
        self,
        me: ThisHost,
        store: StatementStore,
        passwords: PasswordManager,
        invitations: OpenInvitations,
        saved: Collection[tuple[str, str, bytes]],
    ) -> None:
        self._me, self.own, self.is_ephemeral = me, me.key, me.is_ephemeral
        self._store, self._passwords, self._invitations = store, passwords, invitations
        self.admissions = 0
        """How often a member has accepted this host's join token because it did not know this host."""
        self.sponsor = Sponsor(store)  # signs the leases of ephemeral hosts
        self._damaged_revocations = set(stored_revocations(saved)) - store.statements.all.keys()
        """The IDs of stored revocations that cannot be read. Their targets are refused until gossip restores
        the revocations.
        """
        self.description = OwnDescription(store, me.name, me.nickname, self.is_ephemeral)
        self.token: OwnToken | None = None
        if (token := me.invitation) is not None:
            self.token = OwnToken(token, store, saved)
            # The token has its creator's peer ID and key. Admit the creator, so that this host accepts it,
            # unless it is unknown only because it was removed.
            if token.key not in self.view.sets.known and not self.token.is_creator_forgotten:
                self.admit(name=token.inviter, key=token.key)
        if me.password is not None and self.view.password is not None and me.password != self.password:
            self._store.log("info", _ignored_password_text(me))

    @property
    def view(self) -> View:
        return self._store.view

    @property
    def password(self) -> bytes:
        """The current password for new hosts; see ``PasswordManager``."""
        return self._passwords.password

    @property
    def given(self) -> bytes | None:
        """The password with which this host was started."""
        return self._me.password

    def password_for(self, name: PeerName, key: bytes) -> bytes | None:
        """The password to prove to a host that does not know this host."""
        return self._passwords.password_for(self.is_member(name, key))

    @property
    def changed_password(self) -> bytes | None:
        """The current password, if it was changed since the hosts were launched; else None."""
        return self._passwords.changed if self._store.is_member else None

    @property
    def has_joined(self) -> bool:
        """False while an invited host has not yet heard from the cluster of its join token's creator.

        Until then, the password that this host knows may belong to an earlier cluster.
        """
        return self.token is None or self.token.has_met_creator

    @property
    def problem(self) -> str:
        """Why this host is not a member, and what to do; "" if it is one."""
        own = self.own.public
        if self.is_revoked(own):
            return (
                f"this host was revoked by {self._revoker(own)}: {_readmit(self._me)}. Until then other hosts"
                f" refuse it{self._appeal}"
            )
        if own in self.view.present or self.description.has_left or self.is_ephemeral:
            return ""
        return (
            "the other hosts refuse this one until it is admitted again: start it with the current"
            f" password, or run `tulle host invite` on another host{self._appeal}"
        )

    def refuses(self, name: PeerName, key: bytes) -> str:
        """Why a host with this peer ID and key may not connect; "" if it may."""
        view = self.view
        if key in view.sets.revoked:
            return f"{self._store.label(key)} was revoked by {self._revoker(key)}: {_readmit(self._me)}"
        readable = self._store.statements.all
        self._damaged_revocations = {
            statement_id for statement_id in self._damaged_revocations if statement_id not in readable
        }
        if any(statement_id.slot == key for statement_id in self._damaged_revocations):
            return (
                f"{self._store.label(key)} was revoked, according to a damaged record: {_readmit(self._me)}"
            )
        # The key is not revoked. The peer ID or the key may still belong to another host.
        if (ephemeral := view.ephemeral.get(name)) is not None and view.key_of(name) != key:
            if ephemeral.lease.ended:
                return f"the ephemeral host {ephemeral.nickname} is being removed, or was revoked"
            return f"the peer ID {format_name(name)} belongs to an ephemeral host with another key"
        described = view.descriptions.get(key)
        peers_in_topology = self._passwords.peers
        if described is not None and described.name != name and described.name in peers_in_topology:
            return (
                f"{self._store.label(key)} is connected and has the same key, so one of the two is a copy of"
                f" the other: {remedies.COPIED_KEY}"
            )
        key_of_id = view.keys.get(name, key)  # ``key`` itself if no member has this peer ID
        rank = self._store.seniority.rank
        if key_of_id == key or rank(key) < rank(key_of_id):  # of two keys with one ID, the senior key wins
            return ""
        reset = RESET_NODE if self._me.kubernetes else "run `tulle cluster leave` on the copy"
        return (
            f"the name {format_name(name)} belongs to a host with the key {fingerprint(key_of_id)}, and this"
            f" one has {fingerprint(key)}. If it is a copy of that host, {reset}."
            " If it is the same host and has lost its key, run `tulle host forget --key"
            f" {format_name(name)}` on another host, and start this host with the current password"
        )

    def is_revoked(self, key: bytes) -> bool:
        return key in self.view.sets.revoked

    def is_member(self, name: PeerName, key: bytes) -> bool:
        """Whether this key was admitted, so that no password is needed."""
        if name in self.view.ephemeral:
            return self.view.key_of(name) == key
        return key in self.view.present and self.view.keys.get(name, key) == key

    def may_stay(self, name: PeerName, key: bytes) -> bool:
        """Whether a connection may stay open, if its handshake has proved this key for this peer ID."""
        view = self.view
        if key in view.sets.revoked:
            return False
        if self.is_member(name, key) or key in view.present:
            return True
        if not self.is_ephemeral and self.own.public not in view.present:
            # This host is not a member itself, so its admission of the peer is void. It keeps the connection,
            # because only gossip can tell it that it was admitted again.
            return True
        is_leaving = key in view.descriptions and view.descriptions[key].gone
        return is_leaving and key in view.sets.members  # it still hands over its addresses

    def has_key(self, name: PeerName) -> bool:
        """Whether this peer ID belongs to a key. Then hosts without a key may not use it."""
        return name in self.view.keys or name in self.view.ephemeral

    def peer_ids_of(self, keys: Collection[bytes]) -> set[PeerName]:
        """The peer IDs that these hosts announce, and those under which they were admitted."""
        admissions = contents(self._store.statements, ADMISSION, Admission)
        admitted = {PeerName(admission.name) for signed, admission in admissions if signed.slot in keys}
        return admitted | {host.name for key, host in self.view.hosts.items() if key in keys}

    @property
    def invitation(self) -> Invitation | None:
        """The join token of this host, until it was admitted with it and knows the password.

        An ephemeral host keeps it, to join again after it was removed.
        """
        invitation = self._me.invitation
        if self.is_ephemeral:
            return None if self.description.has_left else invitation
        # With its token, a revoked host would be told that the token is used up, instead of the real reason.
        if self.is_revoked(self.own.public):
            return None
        if self.token is None:
            return None
        has_gossiped_password = bool(self.changed_password)
        return None if has_gossiped_password and self.token.is_used else invitation

    def invited_by(self, invitation: bytes, key: bytes) -> bytes:
        """The host key of the member that created the join token with this public key.

        b"" if it is unknown, has expired, was cancelled, or was used up by a host with another key.
        """
        if self.is_ephemeral:
            return b""
        creator, _ = self._invitations.terms(invitation, key)
        return creator

    def was_admitted(self) -> None:
        """A member did not know this host, and has accepted its join token."""
        self.admissions += 1

    def admit(self, name: PeerName, key: bytes, invitation: bytes = b"") -> None:
        """Admit a host that has proved the password or this join token. Raises BadMessage."""
        # ``inviter`` is the key of the token's creator; b"" without a valid token.
        inviter, lease_seconds = self._invitations.terms(invitation, key) if invitation else (b"", 0)
        if self.is_ephemeral:
            raise BadMessage("an ephemeral host admits nobody; connect to a permanent host")
        if invitation and not inviter:  # the token has become invalid during the handshake
            raise BadMessage(NOT_INVITED)
        if not lease_seconds:  # only a token for ephemeral hosts has a lease
            self._admit_permanent(name, key, invitation, inviter)
        elif reason := self.problem or self.refuses(name, key) or self.sponsor.refusal(name, key):
            raise BadMessage(reason)
        else:
            self.sponsor.publish(
                Lease(name=int(name), key=key, seconds=lease_seconds, token=invitation, inviter=inviter)
            )
        if inviter:
            self._invitations.end(invitation, used_by=key)

    def _admit_permanent(self, name: PeerName, key: bytes, invitation: bytes, inviter: bytes) -> None:
        store, sets = self._store, self.view.sets
        removed = times_removed(store.statements, sets.members, key)
        wall = int(store.now.wall)
        # An admission is valid after a revocation only if it shows that its signer knew of that revocation.
        if self.own.public in self.view.present:
            after, knew = marks(sets.revoked), sets.knew  # the revoked hosts, and the revocations' ids
            share = b"" if self.is_revoked(key) else self._passwords.share_for(key)  # the encrypted password
        else:
            # This host is not a member, and may have accepted an outdated password. Without these fields, the
            # admission stays void even if this host becomes a member again.
            after = knew = share = b""
        admission = Admission(
            name=int(name),
            after=after,
            invitation=invitation,
            knew=knew,
            at=wall,
            removals=removed,  # the admission undoes this many removals of the host
            inviter=inviter,
            password_share=share,
        )
        store.make_statement(ADMISSION, slot=key, body=write(admission), version=wall)

    def evidence(self, key: bytes) -> bytes:
        """The statements that prove to the host with this key that this host is a member.

        They are the chain of admissions from that host to this host, and as many revocations as fit into
        ``MAX_EVIDENCE``. Unknown and revoked hosts get b"".
        """
        leases = (host.lease for host in self.view.ephemeral.values() if not host.lease.ended)
        # The chain begins at ``key``. But an ephemeral host trusts only the creator of its join token, so its
        # chain begins at that creator.
        root = next((lease.inviter for lease in leases if lease.key == key), key)
        if root not in self.view.sets.known or self.is_revoked(key):
            return b""
        proof = chain(self._store.of(ADMISSION), root, self.own.public)
        room = MAX_EVIDENCE
        for revocation in self._store.of(REVOCATION):
            room -= revocation.size
            if room >= 0 and revocation.slot in self.view.sets.revoked:
                proof.append(revocation)
        return encode(proof)[0] if proof else b""  # only the first message is sent

    def receive_evidence(self, statements: bytes, sender: bytes) -> None:
        """Store the ``evidence`` of the host with the key ``sender``; may be empty. Raises BadMessage.

        The sender is not authenticated yet, so little is accepted:

        - Admissions, only if a member has signed them.
        - Revocations, only if they make the sender a member again, by revoking the host that had revoked it.
          If they would also expel this host, this host must have been launched to rejoin the cluster.

        An attacker can send evidence too. So the first forged statement ends the work, and is not logged.
        """
        received = decode(statements) if statements else []
        for statement in self._new_statements(received, ADMISSION):
            if statement.signer in self.view.present:
                if not statement.is_genuine():
                    return
                self._store.receive([statement])
        if sender not in self.view.present:
            revocations = self._revocations_by_known_keys(received)
            members = self._store.members_with(revocations)  # a dry run, which stores nothing
            restores_sender = bool(revocations) and sender in members
            if restores_sender and (self.own.public in members or self._asks_to_join):
                self._store.receive(revocations)

    def revocation(self, key: bytes) -> bytes:
        """The revocation of the host with this key, for that host itself; b"" if there is none."""
        by = self.view.sets.revoked.get(key)
        statement = None if by is None else self._store.statements.all.get(StatementId(REVOCATION, by, key))
        return b"" if statement is None else encode([statement])[0]

    def receive_refusal(self, revocation: bytes) -> None:
        """Store the ``revocation`` of this host; may be empty. Raises BadMessage."""
        received = decode(revocation) if revocation else []
        own = (statement for statement in received if statement.slot == self.own.public)
        if revocations := self._revocations_by_known_keys(own):
            self._store.receive(revocations)

    def _revocations_by_known_keys(self, received: Iterable[Statement]) -> list[Statement]:
        """The new revocations whose signer and target are both known keys, up to the first forged revocation.

        The store would hold a revocation by an unknown key until that key is admitted, so any sender could
        fill it.
        """
        owner_key = self._store.seniority.owner  # it belongs to no host, but may revoke
        known = {owner_key, self.own.public, *self.view.sets.known}
        news = self._new_statements(received, REVOCATION)
        relevant = (statement for statement in news if {statement.signer, statement.slot} <= known)
        return list(takewhile(Statement.is_genuine, relevant))

    def _new_statements(self, received: Iterable[Statement], kind: int) -> list[Statement]:
        """The statements of this kind that the store lacks, at most one for each ID."""
        by_id = {statement.id: statement for statement in received if statement.kind == kind}
        return list(filter(self._store.statements.is_newer, by_id.values()))

    @property
    def _asks_to_join(self) -> bool:
        """Whether this host was launched with a join token, or with a password that differs from the stored
        password."""
        return self.invitation is not None or self._me.password not in (None, self.password)

    def _revoker(self, key: bytes) -> str:
        return self._store.label(self.view.sets.revoked[key])

    @property
    def _appeal(self) -> str:
        """Advice on how to undo the expulsion of this host; "" unless only junior hosts have expelled it.

        The senior host wins such a dispute by revoking the junior host.
        """
        own, rank = self.own.public, self._store.seniority.rank
        # Each valid revocation lists the hosts that stay trusted, by their marks: the start of their keys.
        in_force = self.view.sets.in_force.items()
        expellers = [revocation.by for revocation, trusted in in_force if mark(own) not in trusted]
        most_senior = min(expellers, key=rank, default=own)
        if rank(most_senior) <= rank(own):
            return ""
        return (
            f". If {self._store.label(most_senior)} was wrong to expel it, run `tulle host revoke` on this"
            " host for that one, which joined later, then `tulle host connect` to another host"
        )
