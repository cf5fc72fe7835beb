"""Cuts off the hosts that are no longer members: their connections, direct paths, tunnels and routes.

A revoked host may be compromised, and can announce any peer ID. So whenever the members change, connections
and direct paths are judged by the host key that authenticated them, not by the peer ID.

The forwarding tables know only peer IDs. They leave out two kinds:

- The peer IDs that former members have according to the statements.
- *Aliases*: the peer IDs under which the keys of former members were actually connected.

These peer IDs are *refused*, except those that have since passed a handshake (``_returned``).
"""

from collections.abc import Callable

from tulle.instant import Instant
from tulle.membership.channel import MembersChannel
from tulle.membership.members import View
from tulle.mesh.mesh import Mesh
from tulle.mesh.mesh_events import LinkUp
from tulle.mesh.peername import PeerName
from tulle.node.datapath import NodeDatapath
from tulle.node.node_events import NodeEvent, RefuseSenders


class Expulsion:
    """The part of the node that disconnects former members.

    It appends to the node's ``events``. It calls ``forget`` for each peer that it cuts off, and then
    ``on_change``, so that the node updates its routes and direct paths.
    """

    def __init__(
        self,
        mesh: Mesh,
        members: MembersChannel,
        datapath: NodeDatapath,
        events: list[NodeEvent],
        forget: Callable[[PeerName], None],
        on_change: Callable[[Instant], None],
    ) -> None:
        self._mesh, self._members, self._events = mesh, members, events
        self._routing, self._direct_paths = datapath.routing, datapath.direct_paths
        self._forget, self._on_change = forget, on_change
        self._checked_view: View | None = None  # the membership at the last ``update``
        self.former_members: frozenset[PeerName] = frozenset()
        """The peer IDs of former members according to the statements. Call ``update`` after setting them."""
        self._aliases: set[PeerName] = set()
        """The peer IDs under which expelled keys were connected."""
        self._returned: set[PeerName] = set()
        """The peer IDs of former members that have passed a handshake since, and so get frames again. A Weave
        Net peer does that with the password.
        """

    def update(self, now: Instant) -> None:
        """If the members have changed, close the connections and direct paths of former members' keys."""
        view = self._members.view
        if view is self._checked_view:
            return
        self._checked_view = view
        self._direct_paths.credentials_changed(now)
        for peer, key in self._mesh.close_refused(self._is_refused, now):
            was_admitted = key in view.sets.known
            if was_admitted and key not in view.sets.members:
                self._aliases.add(peer)
                self._returned.discard(peer)
        # An alias ends when a member has that peer ID.
        self._aliases = {peer for peer in self._aliases if view.key_of(peer) is None}
        self._refuse_peer_ids(now)

    def password_changed(self, now: Instant) -> None:
        """Make the hosts that have no key prove the new password."""
        self._mesh.password_changed(now)
        self._returned.intersection_update(self._mesh.neighbours)  # without its link, a peer is refused again
        self._routing.is_dirty = True  # the forwarding tables must be computed again

    def link_up(self, event: LinkUp, now: Instant) -> None:
        """Accept a former member's peer ID again after a handshake, if that link is still open."""
        if event.peer in self._refused_now() and event.peer in self._mesh.neighbours:
            self._returned.add(event.peer)
            self._refuse_peer_ids(now)

    def _refused_now(self) -> frozenset[PeerName]:
        """The peer IDs that the forwarding tables leave out: the last result of ``_refuse_peer_ids``."""
        return self._routing.watch.former_members

    def _is_refused(self, peer: PeerName, key: bytes | None) -> bool:
        """Whether a connection must close because of its host key. ``key`` is None if it has proved none."""
        return key is not None and not self._members.gatekeeper.may_stay(peer, key)

    def _refuse_peer_ids(self, now: Instant) -> None:
        """Tell the forwarding tables which peer IDs to leave out, and cut off the newly refused peers."""
        former = self.former_members | self._aliases
        self._returned &= former
        refused, before = former - self._returned, self._refused_now()
        if refused == before:
            return
        self._routing.watch.former_members = refused
        new = refused - before
        self._direct_paths.refuse(refused, now)
        # Refuse tunnel packets from their last addresses, unless another host uses such an address by now.
        last_addresses = (self._mesh.connector.book.last_links.get(peer) for peer in new)  # each (IP, port)
        last_ips = frozenset(address[0] for address in last_addresses if address is not None)
        in_use = {link.remote[0] for link in self._mesh.links() if link.peer and link.peer not in refused}
        if refused_ips := last_ips - in_use:
            self._events.append(RefuseSenders(refused_ips))
        self._mesh.close_refused(lambda peer, _: peer in new, now)
        for peer in new:
            self._forget(peer)
        self._on_change(now)
        self._routing.expedite()  # compute the forwarding tables next time, even during overload
