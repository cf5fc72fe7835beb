"""Publishes the leases of ephemeral hosts, as their sponsor. ``node.leases`` decides when.

A lease is a statement in one of the sponsor's numbered slots. It includes the ephemeral host's signed
description of itself. A lease goes through three stages:

1. ``publish`` makes the ephemeral host part of the cluster.
2. ``end`` expels the host.
3. ``withdraw`` frees the slot, once the host's addresses are reclaimed.

To agree on the removal of a host that has vanished, each permanent host also publishes a ``report`` of the
ephemeral hosts that are *overdue* there: its last renewal of their lease has run out.

A *slot* says what a statement is about, and a later statement replaces the signer's earlier statement of the
same kind in that slot:

    kind        slot
    LEASE       a number, which is reused
    TOKEN_END   the public key of the revoked join token or host
    ADOPTION    the host key of the former sponsor
    OVERDUE     empty, because each host has one report
"""

from collections.abc import Callable
from itertools import count

from msgspec.structs import replace

from tulle.membership.ephemeral_hosts import awaiting_adoption, description_of, order_of
from tulle.membership.statement import ADOPTION, LEASE, OVERDUE, TOKEN_END, Statement, StatementId
from tulle.membership.statement_contents import Lease, Overdue, TokenEnd, read, write
from tulle.membership.statement_store import StatementStore
from tulle.mesh.peername import PeerName

MAX_HOSTS = 2000
"""Maximum number of ephemeral hosts, so that a leaked token cannot fill a sponsor's quota of statements."""
MAX_DESCRIPTION = 2048
"""Maximum bytes of an ephemeral host's description."""


class Sponsor:
    """Signs, ends and withdraws this host's ``Lease`` statements, and adopts former members' leases."""

    def __init__(self, store: StatementStore) -> None:
        self._store = store
        self.owns_addresses: Callable[[PeerName], bool] = lambda _: False
        """Whether a peer ID owns a part of the address range."""

    def refusal(self, name: PeerName, key: bytes) -> str:
        """Why a new host with a valid join token gets no lease; "" if it does."""
        view = self._store.view
        if len(view.ephemeral) >= MAX_HOSTS:
            return f"the cluster has {MAX_HOSTS} ephemeral hosts, which is the limit"
        # If another host has this peer ID or key, its addresses would be reclaimed when this lease ends.
        was_key_admitted, is_id_of_member = key in view.sets.known, name in view.keys
        if was_key_admitted or is_id_of_member or self.owns_addresses(name):
            return "the peer ID or the key of this ephemeral host belongs to another host"
        return ""

    def statement_ids(self) -> dict[PeerName, StatementId]:
        """Where this host has published each of its leases."""
        own = self._store.own.public
        return {
            PeerName(lease.name): statement.id
            for statement in self._store.of(LEASE)
            if statement.signer == own and (lease := read(statement, Lease)) is not None
        }

    def publish(self, lease: Lease) -> None:
        """Replace this host's lease for the same host, or else use the first free slot."""
        slots = {name: statement_id.slot for name, statement_id in self.statement_ids().items()}
        used = set(slots.values())
        free = (slot for number in count() if (slot := number.to_bytes(4)) not in used)
        self._publish_if_changed(LEASE, slots.get(PeerName(lease.name)) or next(free), write(lease))

    def describe(self, lease: Lease, description: Statement) -> None:
        """Publish the description that an ephemeral host has sent, if it is genuine and new."""
        is_newer = description.order > order_of(lease.description)
        is_acceptable = is_newer and description.size <= MAX_DESCRIPTION and not description.slot
        described = replace(lease, description=description)
        if is_acceptable and description_of(described) is not None:  # None unless that host has signed it
            self.publish(described)

    def end(self, name: PeerName) -> None:
        """Expel an ephemeral host. It keeps its addresses until its lease has run out."""
        self.publish(replace(self._store.view.ephemeral[name].lease, ended=True))

    def revoke(self, public: bytes) -> None:
        """End every lease with this join token or host key, including leases that are not known here yet."""
        self._publish_if_changed(TOKEN_END, public, write(TokenEnd(public, revokes=True)))

    def withdraw(self, statement_id: StatementId) -> None:
        """Empty the slot of a lease, so that it can be reused."""
        self._publish_if_changed(LEASE, statement_id.slot, b"")

    def adopt(self) -> None:
        """Publish the leases of former members as this host's own, and then the ``Adoption`` that says so."""
        view = self._store.view
        needed = awaiting_adoption(self._store.statements, view.present)  # ``present``: current members' keys
        for former_key, adoption in sorted(needed.items()):
            for host in view.ephemeral.values():
                if former_key in host.sponsors:
                    self.publish(host.lease)
            self._publish_if_changed(ADOPTION, former_key, write(adoption))

    def report(self, overdue: Overdue) -> None:
        """Publish the ephemeral hosts whose last renewal by this host has run out."""
        if overdue != self.report_of(self._store.own.public):
            self._publish_if_changed(OVERDUE, b"", write(overdue))

    def report_of(self, key: bytes) -> Overdue:
        """The report of the permanent host with this key; an empty report if it has published none."""
        statement = self._store.statements.all.get(StatementId(OVERDUE, key, b""))
        return (statement and read(statement, Overdue)) or Overdue()

    def _publish_if_changed(self, kind: int, slot: bytes, body: bytes) -> None:
        """Publish a statement, unless this host's statement in that slot already has this body.

        The version is the Unix time, because a counter would repeat used versions after a restore from a
        backup.
        """
        store = self._store
        current = store.statements.all.get(StatementId(kind, store.own.public, slot))
        if current is None or current.body != body:
            store.make_statement(kind, slot, body, version=int(store.now.wall))
