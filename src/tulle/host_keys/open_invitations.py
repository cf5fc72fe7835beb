"""The join tokens that this host accepts.

All members receive a join token, so any of them can admit the invited host. The inviting host signs its
expiry time. The admission records the join token that was used.
"""

import math
from collections.abc import Iterable, Mapping

from tulle.host_keys.invitation import SECRET_SIZE, Invitation
from tulle.host_keys.records import received_record, restored_received
from tulle.host_keys.statement import ADMISSION, INVITATION, Slot, Statement
from tulle.host_keys.statement_contents import Admission, Offer, known_revocations, marks, read, write
from tulle.host_keys.statement_store import StatementStore
from tulle.instant import Instant
from tulle.mesh.peername import PeerName

TOLERANCE = 600
"""Seconds by which the clocks of two hosts may differ, for join tokens that were made while a host was
offline."""

MAX_NUMBER = 64
"""Maximum number of open join tokens of one host. The command refuses more; see ``is_full``."""


class OpenInvitations:
    """The unexpired join tokens. ``records`` were saved by earlier runs."""

    def __init__(self, store: StatementStore, records: Iterable[tuple[str, str, bytes]]) -> None:
        self._store = store
        self._received_at = dict(restored_received(records))
        """When each was received, by the wall clock; earlier for tokens created while this host was
        offline."""
        self._ends: Mapping[bytes, float] = {}
        """When each expires, by the monotonic clock. Expired tokens stay as long as their statements."""
        self._now = -math.inf
        self.just_made: set[Slot] = set()
        """Join tokens that arrived right after they were created. Their lifetime starts now, whatever the
        clocks say."""

    def invite(self, name: PeerName, seconds: int, now: Instant) -> Invitation:
        """Create a join token for one host. ``name`` is this host's peer ID."""
        store = self._store
        invitation = Invitation(name, store.own.public, store.rng.randbytes(SECRET_SIZE))
        open_until = self._own_open(now)
        slots = [bytes([number]) for number in range(MAX_NUMBER)]
        slot = min(slots, key=lambda slot: open_until.get(slot, -math.inf))
        sets, end = store.view.sets, int(now.wall) + seconds
        offer = Offer(invitation.proof.public, seconds, marks(sets.revoked), sets.knew, end)
        store.make_statement(INVITATION, slot, write(offer))
        self.just_made.add(Slot(INVITATION, store.own.public, slot))
        self.update(now)
        return invitation

    def is_full(self, now: Instant) -> bool:
        """Whether another join token would replace a token that a host can still use."""
        return len(self._own_open(now)) >= MAX_NUMBER

    def _own_open(self, now: Instant) -> dict[bytes, float]:
        """When each usable join token of this host expires, by its slot."""
        store = self._store
        admissions = (read(statement, Admission) for statement in store.of(ADMISSION))
        used = {admission.invitation for admission in admissions if admission is not None}
        return {
            statement.slot: self._ends[offer.public]
            for statement, offer in self._offers()
            if statement.signer == store.own.public
            and self._ends.get(offer.public, -math.inf) > now.mono
            and offer.public not in used
            and store.view.sets.is_informed(known_revocations(offer))
        }

    def inviter(self, invitation: bytes, key: bytes) -> bytes:
        """See ``Membership.invited_by``."""
        if self._ends.get(invitation, -math.inf) <= self._now or self._was_used(invitation, key):
            return b""
        view = self._store.view
        for statement, offer in self._offers():
            # A revoked host may know older join tokens.
            if offer.public == invitation and view.sets.is_informed(known_revocations(offer)):
                return statement.signer if statement.signer in view.present else b""
        return b""

    def update(self, now: Instant) -> None:
        """Start the lifetime of new join tokens, and remove tokens without a statement."""
        self._now = now.mono
        offers = {offer.public: (statement.place, offer) for statement, offer in self._offers()}
        for public in self._received_at.keys() - offers.keys():
            del self._received_at[public]
            self._store.events.append(received_record(public, None))
        ends = {}
        for public, (place, offer) in offers.items():
            if public not in self._received_at:
                late = offer.end and place not in self.just_made  # versions up to 0.3.3 send no expiry time
                begun = min(now.wall, offer.end + TOLERANCE - offer.seconds) if late else now.wall
                self._received_at[public] = max(begun, 0.0)
                self._store.events.append(received_record(public, self._received_at[public]))
            left = offer.seconds - max(now.wall - self._received_at[public], 0.0)
            ends[public] = self._ends.get(public, now.mono + left)
        self._ends = ends
        self.just_made.clear()

    def tick(self, now: Instant) -> None:
        """Set the current time."""
        self._now = now.mono

    def next_deadline(self) -> float:
        """When the next token expires, by the monotonic clock."""
        return min((end for end in self._ends.values() if end > self._now), default=math.inf)

    def _offers(self) -> list[tuple[Statement, Offer]]:
        return [
            (statement, offer)
            for statement in self._store.of(INVITATION)
            if (offer := read(statement, Offer)) is not None
        ]

    def _was_used(self, invitation: bytes, key: bytes) -> bool:
        """Whether a host with a different key has used the join token."""
        admissions = (
            (statement, read(statement, Admission))
            for statement in self._store.of(ADMISSION)
            if statement.slot != key
        )
        return any(
            admission is not None and admission.invitation == invitation for _, admission in admissions
        )
