"""Connects the leases of ephemeral hosts with the other parts of a node.

A lease limits how long an ephemeral host stays in the cluster without contact to a permanent host. When it
runs out, the ephemeral host is fenced, and the DNS names and addresses of its containers are withdrawn. The
permanent hosts then remove the host (``Expiry``).

Leases are stored as membership statements. ``members.view`` is the membership that follows from all
statements, and is a new object after each change. It has two tables by peer ID: ``view.keys`` for the
permanent hosts, and ``view.ephemeral``. Its ``coordinator`` is the permanent host that reclaims addresses.
"""

from collections import deque
from collections.abc import Callable, Mapping

from tulle.events import Log
from tulle.instant import Instant
from tulle.ipam.allocator import Allocator
from tulle.ipam.ephemeral_blocks import EphemeralPeers
from tulle.ipam.ring import Ring
from tulle.membership.channel import MembersChannel
from tulle.membership.ephemeral_hosts import GRANTS_LEASES, EphemeralHost
from tulle.membership.members import View
from tulle.membership.records import STATEMENT, statement_record
from tulle.membership.sponsor import MAX_HOSTS
from tulle.membership.statement import StatementId
from tulle.mesh.channel import OnlyUnicasts
from tulle.mesh.mesh import Mesh
from tulle.mesh.peername import PeerName
from tulle.node.leases.expiry import Expiry
from tulle.node.leases.grantor import Grantor
from tulle.node.leases.holder import Holder
from tulle.node.leases.messages import Grant, Renewal, decode
from tulle.node.node_events import NodeEvent
from tulle.node.shared_state import SharedState


class Leases(OnlyUnicasts):
    """The channel "tulle-leases", which carries renewals and grants.

    On an ephemeral host, it runs the ``Holder``, which renews the lease. On a permanent host, it runs the
    ``Grantor``, which responds to renewals, and the ``Expiry``. Messages to send go to its
    ``outbox``. It appends to the node's ``events``, and calls ``forget`` for each removed host.
    """

    name = "tulle-leases"

    def __init__(
        self,
        mesh: Mesh,
        members: MembersChannel,
        ipam: Allocator,
        state: SharedState,
        events: list[NodeEvent],
        forget: Callable[[PeerName], None],
    ) -> None:
        super().__init__()
        self._mesh, self._members, self._ipam = mesh, members, ipam
        self._state, self._events, self._forget = state, events, forget
        self.holder = Holder(members, ipam, state.networks, self.outbox) if members.is_ephemeral else None
        """None on a permanent host."""
        self.expiry = Expiry(members, ipam)
        self._grantor = Grantor(members, ipam, self.expiry, self.outbox, self._is_saved)
        self._reachable: frozenset[PeerName] = frozenset()  # the hosts to which the mesh has a route

        # An ephemeral host is first *active*. Then its lease has *ended*, and finally the host is *removed*.
        self._hosts: Mapping[PeerName, EphemeralHost] = members.view.ephemeral  # at the last ``_observe``
        self._active: frozenset[PeerName] = frozenset()  # at the last ``_observe``
        self._ended = deque[PeerName](maxlen=MAX_HOSTS)  # the latest ended hosts, to notice their return
        self.removed: set[PeerName] = set()
        """The removed hosts that are still in the topology. ``forget`` is called for them again until they
        have left it, because the mesh would otherwise report them as lost.
        """

        # ``update`` skips a step while its input is the same object. None forces the step.
        self._observed_view: View | None = None  # the input of the last ``_observe``
        self._advanced_ring: Ring | None = None  # the input of the last ``Expiry.advance``

        members.sponsor.owns_addresses = lambda name: name in ipam.ring.owners
        if self.holder is None:
            members.publish(GRANTS_LEASES, b"1")  # tells ephemeral hosts that they can renew here

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Pass a grant to the holder, or a renewal to the grantor. Raises BadMessage."""
        message = decode(payload)
        if isinstance(message, Grant) and self.holder is not None:
            self.holder.receive(message, now)
        elif isinstance(message, Renewal) and self.holder is None:
            self._grantor.receive(message, src)

    def topology_changed(self) -> None:
        self._reachable, self._observed_view = frozenset(self._mesh.routes.unicast_all), None

    def tick(self, now: Instant) -> None:
        """Does nothing, because the node calls ``update`` after every tick."""

    def next_deadline(self) -> float:
        return self.expiry.due if self.holder is None else self.holder.next_deadline()

    def update(self, now: Instant) -> bool:
        """Renew or grant leases, and advance removals.

        Returns whether the node has more to do: the members or the ring have changed, or there are new
        messages or events.
        """
        view, ring, events_before = self._members.view, self._ipam.ring, len(self._events)
        if view is not self._observed_view or now.mono >= self.expiry.due:
            self._observe(view, now)
        if self.holder is not None:
            self._events += self.holder.update(self._reachable, now)
            self._state.names.set_fenced(self.holder.is_fenced, now)
            self._state.networks.hosts.set_fenced(self.holder.is_fenced)
        else:
            # The next step of a removal waits until the ring and the statements are on disk.
            if ring is not self._advanced_ring and self._ipam.is_saved and self._is_saved():
                self._advanced_ring = ring
                self.expiry.advance(now)
            self._grantor.update(now)
        has_changed = self._members.view is not view or self._ipam.ring is not ring
        return has_changed or bool(self.outbox) or len(self._events) > events_before

    def _observe(self, view: View, now: Instant) -> None:
        """Pass the current ephemeral hosts on to IPAM, DNS, and the holder or the expiry."""
        self._observed_view, self._advanced_ring = view, None
        active = frozenset(name for name, host in view.ephemeral.items() if host.is_active)
        self._ipam.peers.ephemeral = EphemeralPeers(frozenset(view.ephemeral), active, view.coordinator)
        self._forget_removed(view)
        self._forget_names(active, view)
        if self.holder is None:
            self.expiry.observe(self._reachable, now)
        else:
            self.holder.peers_changed()

    def _forget_names(self, active: frozenset[PeerName], view: View) -> None:
        """Drop the DNS names of the hosts that are not active, before their addresses are reclaimed.

        The names are dropped again when such a host returns, because a host that has missed the removal may
        have reported the old names meanwhile.
        """
        ended = self._active - active
        returned = (active - self._active).intersection(self._ended)
        self._active = active
        self._ended += sorted(ended)
        for name in sorted(ended | returned | (view.ephemeral.keys() - active)):
            self._state.names.forget_lease(name)

    def _forget_removed(self, view: View) -> None:
        """Update ``removed`` with the hosts that have left ``view.ephemeral``, and call ``forget``."""
        before, self._hosts = self._hosts, view.ephemeral
        for name in sorted(before.keys() - view.ephemeral.keys() - {self._mesh.self_name}):
            if name not in view.keys:  # otherwise it is a permanent host now
                self._events.append(Log("info", f"the ephemeral host {before[name].nickname} was removed"))
                self.removed.add(name)
        for name in sorted(self.removed):
            is_back = view.key_of(name) is not None  # as a permanent host, or with a lease that has not ended
            if not is_back:
                self._forget(name)
            if is_back or name not in self._mesh.peers():
                self.removed.remove(name)

    def _is_saved(self, statement_id: StatementId | None = None) -> bool:
        """Whether this statement is on disk; None: all statements."""
        key = None if statement_id is None else statement_record(statement_id, None).key  # in the state file
        # A new statement first waits among the events of ``members``, and then in ``write_ahead``.
        return not self._members.has_events and self._state.write_ahead.is_saved(STATEMENT, key)
