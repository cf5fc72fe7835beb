"""Cuts off the hosts that are no longer members: their connections, direct paths, tunnels and routes.

A revoked host may be compromised, and can announce any peer ID. So connections and direct paths are judged by
the key that authenticated them, whenever the members change. The forwarding tables know only peer IDs. They
leave out the IDs of former members according to the statements, and also the IDs under which these hosts were
connected.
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

    Appends to the node's ``events``. It calls ``forget`` for each peer that is cut off, and ``on_change``
    when routes and direct paths must follow.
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
        self._checked_view: View | None = None
        self.former_members: frozenset[PeerName] = frozenset()
        """The peer IDs of former members according to the statements. Call ``update`` after setting them."""
        self._aliases: set[PeerName] = set()
        """The peer IDs under which expelled keys were connected."""
        self._returned: set[PeerName] = set()
        """The former members' peer IDs that have connected again, as Weave Net does with the password."""

    def update(self, now: Instant) -> None:
        """Close what former members have authenticated, if the members have changed."""
        view = self._members.view
        if view is self._checked_view:
            return
        self._checked_view = view
        self._direct_paths.credentials_changed(now)
        for peer, key in self._mesh.close_refused(self._is_refused, now):
            # The key was admitted once, and is no longer a member.
            if key in view.sets.known and key not in view.sets.members:
                self._aliases.add(peer)
                self._returned.discard(peer)
        # An alias ends when a member has that peer ID.
        self._aliases = {peer for peer in self._aliases if view.key_of(peer) is None}
        self._refuse_peer_ids(now)

    def password_changed(self, now: Instant) -> None:
        """Make the hosts that have no key prove the new password."""
        self._mesh.password_changed(now)
        self._returned.intersection_update(self._mesh.neighbours)
        self._routing.is_dirty = True

    def link_up(self, event: LinkUp, now: Instant) -> None:
        """Accept a former member's peer ID again after a handshake, if that link is still open."""
        if event.peer in self._routing.watch.former_members and event.peer in self._mesh.neighbours:
            self._returned.add(event.peer)
            self._refuse_peer_ids(now)

    def _is_refused(self, peer: PeerName, key: bytes | None) -> bool:
        return key is not None and not self._members.gatekeeper.may_stay(peer, key)

    def _refuse_peer_ids(self, now: Instant) -> None:
        """Give the forwarding tables the peer IDs to leave out, and cut off those that are new among them."""
        former = self.former_members | self._aliases
        self._returned &= former
        refused, before = former - self._returned, self._routing.watch.former_members
        if refused == before:
            return
        self._routing.watch.former_members, new = refused, refused - before
        self._direct_paths.refuse(refused, now)
        found = (self._mesh.connector.book.last_links.get(peer) for peer in new)
        # A new machine may have the address of a removed one by now.
        in_use = {link.remote[0] for link in self._mesh.links() if link.peer and link.peer not in refused}
        if addresses := frozenset(address[0] for address in found if address is not None) - in_use:
            self._events.append(RefuseSenders(addresses))
        self._mesh.close_refused(lambda peer, _: peer in new, now)
        for peer in new:
            self._forget(peer)
        self._on_change(now)
        self._routing.expedite()
