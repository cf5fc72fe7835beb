"""Runs on a permanent host, and grants the requests of ephemeral hosts to renew their leases.

Each renewal includes the ephemeral host's signed *description* of itself, which says for example whether it
is leaving. An ephemeral host cannot publish statements, so permanent hosts publish its description as part of
its lease statement.

``receive`` publishes a new description and queues the renewal. ``update`` sends the grant once that statement
is on disk.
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
    """``is_saved`` tells whether the statement with an ID is on disk. Grants are appended to ``outbox``."""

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
        self._waiting: dict[PeerName, Renewal] = {}  # the latest ungranted renewal of each ephemeral host

    def receive(self, renewal: Renewal, sender: PeerName) -> None:
        """Publish the description in a renewal if it is new, and queue the renewal for ``update``."""
        host = self._members.view.ephemeral.get(sender)
        if host is not None and not host.lease.ended and len(renewal.nonce) == NONCE_SIZE:
            self._members.sponsor.describe(host.lease, renewal.description)
            self._waiting[sender] = renewal

    def update(self, now: Instant) -> None:
        """Grant the queued renewals whose lease statement is on disk here, or is published by another host.

        Without the wait for the disk, a crash could bring back an older description, which may say that the
        host has left.
        """
        # The IDs of the lease statements that this host has signed, by the ephemeral host's peer ID.
        own_leases = self._members.sponsor.statement_ids() if self._waiting else {}
        ready = [name for name in self._waiting if name not in own_leases or self._is_saved(own_leases[name])]
        for name in ready:
            renewal = self._waiting.pop(name)
            if self._may_grant(name, renewal):
                self._expiry.granted(name, now)  # restarts the time after which that host is overdue
                signature = self._members.own.sign(GRANT_CONTEXT, encode(renewal))
                self._outbox.append(Unicast(name, encode(Grant(renewal.nonce, signature))))

    def _may_grant(self, name: PeerName, renewal: Renewal) -> bool:
        """Whether the lease is active, the sender's state matches ours, and this host is still a member.

        The sender's state is its description and a digest of its ring entries. If its ring is outdated, it
        may have lost its addresses without knowing.
        """
        view = self._members.view
        host = view.ephemeral.get(name)
        return (
            host is not None
            and host.is_active
            and host.lease.description == renewal.description
            and renewal.blocks == self._ipam.ring.digests_by_owner.get(name, b"")  # its ring entries
            and self._members.own.public in view.present  # this host is a member
        )
