"""Tracks the join tokens (*invitations*) that this host accepts, and creates and cancels tokens.

A token is gossiped as an ``Offer``, a statement with the token's public key. So any member can admit the
invited host. A token with a ``lease`` is for ephemeral hosts. Each host has a fixed number of slots for its
offers, and withdraws an offer by publishing an empty statement in its slot.

A token stops working in one of these ways:

- It expires. Its creator then withdraws the offer, so that a host with a wrong clock cannot accept it again.
- Any member cancels it.
- It is used, and is not reusable. The member that admits the host publishes that.
- Its creator stops being a member, or any host is revoked.

Clocks may differ, so each host times a token itself: ``update`` stores when the offer arrived, and counts the
token's lifetime from then. An offer can arrive late, for example after an outage. It then expires at most
``TOLERANCE`` after the expiry time that its creator has signed.

So a token has three times:

    offer.end       the creator's signed expiry time, by the creator's wall clock
    _received_at    the start of the lifetime here, by the wall clock; it is stored, and outlasts a restart
    _expires_at     the end of that lifetime, by the monotonic clock; it is computed once in each run

``public`` and a parameter ``invitation`` are a token's public key, and ``key`` is a host key.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from tulle.instant import Instant
from tulle.membership.invitation import SECRET_SIZE, Invitation
from tulle.membership.members import contents
from tulle.membership.records import received_record, restored_received
from tulle.membership.statement import (
    ADMISSION,
    EPHEMERAL_INVITATION,
    INVITATION,
    TOKEN_END,
    Statement,
    StatementId,
)
from tulle.membership.statement_contents import Admission, Offer, TokenEnd, known_revocations, marks, write
from tulle.membership.statement_store import StatementStore
from tulle.mesh.peername import PeerName

TOLERANCE = 600
"""Seconds by which the clocks of two hosts may differ, for join tokens that were made while a host was
offline."""

MAX_NUMBER = 64
"""Maximum number of open join tokens of one host. The command refuses more; see ``is_full``."""


class OpenToken(NamedTuple):
    """A join token by its public key. ``creator`` and ``users`` are host keys.

    ``lease`` and ``lifetime`` are in seconds. The lease is 0 if the token is for permanent hosts.
    """

    public: bytes
    creator: bytes
    reusable: bool
    seconds_left: float
    users: frozenset[bytes]
    lease: int
    lifetime: int


class OpenInvitations:
    """Creates, expires and cancels join tokens, and tells whether a token admits a host. ``records`` were
    saved by earlier runs.
    """

    def __init__(self, store: StatementStore, records: Iterable[tuple[str, str, bytes]]) -> None:
        self._store = store
        self._received_at = dict(restored_received(records))
        """When each token's lifetime began here, by the wall clock."""
        self._expires_at: Mapping[bytes, float] = {}
        """When each token expires, by the monotonic clock. Expired tokens stay as long as their statements.
        """
        self._now = -math.inf
        self.just_made: set[StatementId] = set()
        """The offers that were created a moment ago: by ``invite``, or by a host whose broadcast has just
        arrived (``MembersChannel.merge`` adds those). At the next ``update``, they get their full lifetime,
        whatever the clocks say."""

    def invite(
        self, name: PeerName, seconds: int, now: Instant, reusable: bool, lease: int = 0
    ) -> Invitation:
        """Create a join token. ``name`` is this host's peer ID."""
        store = self._store
        invitation = Invitation(name, store.own.public, store.rng.randbytes(SECRET_SIZE), bool(lease))
        open_until = self._own_expiry_by_slot(now)
        # The prefix keeps the slots of the two kinds apart.
        kind, prefix = (EPHEMERAL_INVITATION, b"e") if lease else (INVITATION, b"")
        slots = [prefix + bytes([number]) for number in range(MAX_NUMBER)]
        slot = min(slots, key=lambda slot: open_until.get(slot, -math.inf))  # free, or the first to expire
        # The offer lists the revocations that this host knows, so that a later revocation voids the token.
        # ``knew`` has their IDs, and ``after`` the revoked hosts, which is the older form of that list.
        sets, end = store.view.sets, int(now.wall) + seconds
        offer = Offer(
            public=invitation.proof.public,
            seconds=seconds,
            after=marks(sets.revoked),
            knew=sets.knew,
            end=end,
            reusable=reusable,
            lease=lease,
        )
        # The version is the time. After a restore from a backup, a counter would be lower than the versions
        # that this host has already used for the slot.
        store.make_statement(kind, slot, write(offer), version=int(now.wall))
        self.just_made.add(StatementId(kind, store.own.public, slot))
        self.update(now)
        return invitation

    def is_full(self, now: Instant) -> bool:
        """Whether another join token would replace a token that a host can still use."""
        return len(self._own_expiry_by_slot(now)) >= MAX_NUMBER

    def usable(self, now: Instant) -> list[OpenToken]:
        """The join tokens that would admit a new host, the first to expire first."""
        users = self._users()
        tokens = [
            OpenToken(
                public=offer.public,
                creator=statement.signer,
                reusable=offer.reusable,
                seconds_left=self._expires_at[offer.public] - now.mono,
                users=frozenset(users[offer.public]),
                lease=offer.lease,
                lifetime=offer.seconds,
            )
            for statement, offer in self._valid(now.mono)
        ]
        return sorted(tokens, key=lambda token: token.seconds_left)

    def terms(self, invitation: bytes, key: bytes) -> tuple[bytes, int]:
        """The creator's host key and the lease in seconds, for the token with the public key ``invitation``.

        Returns (b"", 0) unless the token admits the host with this ``key``.
        """
        for statement, offer in self._valid(self._now, key):
            if offer.public == invitation:
                return statement.signer, offer.lease
        return b"", 0

    def end(self, invitation: bytes, used_by: bytes = b"") -> None:
        """Cancel a join token, or publish that a host has used it up. A reusable token is never used up."""
        for statement, offer in self._offers():
            if offer.public == invitation and not (used_by and offer.reusable):
                body = write(TokenEnd(invitation, used_by))
                version = int(self._store.now.wall)
                slot = statement.signer + statement.slot  # identifies the offer
                self._store.make_statement(TOKEN_END, slot, body, version)

    def _own_expiry_by_slot(self, now: Instant) -> dict[bytes, float]:
        """When each usable join token of this host expires, by its slot."""
        return {
            statement.slot: self._expires_at[offer.public]
            for statement, offer in self._valid(now.mono)
            if statement.signer == self._store.own.public
        }

    def _valid(self, mono: float, key: bytes | None = None) -> list[tuple[Statement, Offer]]:
        """The join tokens that admit the host with this key; None: a new host."""
        view, users, cancelled = self._store.view, self._users(), self._cancelled()
        return [
            (statement, offer)
            for statement, offer in self._offers()
            if offer.public in self._expires_at
            and not self._has_expired(offer, mono)
            and offer.public not in cancelled
            and (offer.reusable or users[offer.public] <= {key})  # unused, or used only by this key
            and statement.signer in view.present  # its creator is still a member
            # Its creator knew of all valid revocations, because a revoked host may know older join tokens.
            and view.sets.is_informed(known_revocations(offer))
        ]

    def _has_expired(self, offer: Offer, mono: float) -> bool:
        """Whether a token has expired by the monotonic clock or by the wall clock.

        The wall clock is checked too, because it may have been behind when the monotonic deadline was
        computed from it. By the wall clock, both the lifetime here and the signed ``end`` must have passed.
        """
        wall_end = max(self._received_at[offer.public] + offer.seconds, offer.end)
        return self._expires_at[offer.public] <= mono or wall_end <= self._store.now.wall

    def update(self, now: Instant) -> None:
        """Start the lifetime of new join tokens, and remove tokens without a statement."""
        self._now = now.mono
        self._withdraw(self._cancelled())
        offers = {offer.public: (statement.id, offer) for statement, offer in self._offers()}
        for public in self._received_at.keys() - offers.keys():
            del self._received_at[public]
            self._store.events.append(received_record(public, None))
        expires_at = {}
        for public, (statement_id, offer) in offers.items():
            if public not in self._received_at:
                self._received_at[public] = self._start_of_lifetime(statement_id, offer, now)
                self._store.events.append(received_record(public, self._received_at[public]))
            left = offer.seconds - max(now.wall - self._received_at[public], 0.0)
            expires_at[public] = self._expires_at.get(public, now.mono + left)  # a deadline never moves
        self._expires_at = expires_at
        self.just_made.clear()

    def _start_of_lifetime(self, statement_id: StatementId, offer: Offer, now: Instant) -> float:
        """The Unix time from which this host counts the lifetime of an offer that has just arrived."""
        if not offer.end or statement_id in self.just_made:  # a stored offer may have no ``end``
            return max(now.wall, 0.0)
        # The offer may be old. Date it back, so that it expires at most ``TOLERANCE`` after its ``end``.
        latest_start = offer.end + TOLERANCE - offer.seconds
        return max(min(now.wall, latest_start), 0.0)

    def tick(self, now: Instant) -> None:
        """Set the current time, and withdraw this host's expired tokens."""
        self._now = now.mono
        if expired := {public for public, end in self._expires_at.items() if end <= now.mono}:
            self._withdraw(expired)

    def next_deadline(self) -> float:
        """When the next token expires, by the monotonic clock."""
        return min((end for end in self._expires_at.values() if end > self._now), default=math.inf)

    def _offers(self) -> list[tuple[Statement, Offer]]:
        statements = self._store.statements
        return contents(statements, EPHEMERAL_INVITATION, Offer) + contents(statements, INVITATION, Offer)

    def _users(self) -> defaultdict[bytes, set[bytes]]:
        """The keys of the hosts that have used each join token."""
        users = defaultdict[bytes, set[bytes]](set)
        for statement, admission in self._by_members(ADMISSION, Admission):
            users[admission.invitation].add(statement.slot)  # an admission's slot is the admitted host's key
        for _, end in self._by_members(TOKEN_END, TokenEnd):
            if end.used_by:
                users[end.public].add(end.used_by)
        return users

    def _cancelled(self) -> set[bytes]:
        return {end.public for _, end in self._by_members(TOKEN_END, TokenEnd) if not end.used_by}

    def _by_members[T: msgspec.Struct](self, kind: int, content: type[T]) -> list[tuple[Statement, T]]:
        """The statements of this kind that members have signed, with their contents.

        Ignoring a revoked host's statements makes no used or cancelled token valid again, because the
        revocation has voided all older tokens.
        """
        members = self._store.sets.members
        of_kind = contents(self._store.statements, kind, content)
        return [(statement, body) for statement, body in of_kind if statement.signer in members]

    def _withdraw(self, tokens: set[bytes]) -> None:
        """Withdraw each of these tokens that this host has created."""
        store = self._store
        for statement, offer in self._offers():
            if statement.signer == store.own.public and offer.public in tokens:
                store.make_statement(statement.kind, statement.slot, b"")
