"""Responds on a permanent host when ephemeral hosts ask to renew their host leases.

Permanent hosts publish the lease as a statement. It includes the ephemeral host's description of itself,
which each renewal repeats.
"""

from collections.abc import Callable

from tulle.instant import Instant
from tulle.ipam.allocator import Allocator
from tulle.membership.channel import MembersChannel
from tulle.membership.statement import StatementId
from tulle.mesh.channel import Outgoing, Unicast
from tulle.mesh.peername import PeerName
from tulle.node.leases.expiry import Expiry
from tulle.node.leases.messages import GRANT_CONTEXT, NONCE_SIZE, Grant, Renewal, encode


class Grantor:
    """Grants a lease only once it is on disk. ``is_saved``: whether the statement with an ID is on disk."""

    def __init__(
        self,
        members: MembersChannel,
        ipam: Allocator,
        expiry: Expiry,
        outbox: list[Outgoing],
        is_saved: Callable[[StatementId], bool],
    ) -> None:
        self._members, self._ipam, self._expiry = members, ipam, expiry
        self._outbox, self._is_saved = outbox, is_saved
        self._waiting: dict[PeerName, Renewal] = {}

    def receive(self, renewal: Renewal, sender: PeerName) -> None:
        """Publish the description in a renewal if it is new, and queue the renewal for ``update``."""
        host = self._members.view.ephemeral.get(sender)
        if host is not None and not host.lease.ended and len(renewal.nonce) == NONCE_SIZE:
            self._members.sponsor.describe(host.lease, renewal.description)
            self._waiting[sender] = renewal

    def update(self, now: Instant) -> None:
        """Grant the queued renewals whose statement is on disk, or is published by another host.

        Without that wait, a crash could bring back an older description, which may say that the host left.
        """
        ids = self._members.sponsor.statement_ids() if self._waiting else {}
        for name in [name for name in self._waiting if name not in ids or self._is_saved(ids[name])]:
            renewal = self._waiting.pop(name)
            if self._may_grant(name, renewal):
                self._expiry.granted(name, now)
                signature = self._members.own.sign(GRANT_CONTEXT, encode(renewal))
                self._outbox.append(Unicast(name, encode(Grant(renewal.nonce, signature))))

    def _may_grant(self, name: PeerName, renewal: Renewal) -> bool:
        """Whether the lease is active, the sender agrees with us on its description and its ring entries, and
        we are still a member. A host with an outdated ring may have lost its addresses.
        """
        view = self._members.view
        host = view.ephemeral.get(name)
        return (
            host is not None
            and host.is_active
            and host.lease.description == renewal.description
            and renewal.blocks == self._ipam.ring.digests_by_owner.get(name, b"")
            and self._members.own.public in view.present
        )
