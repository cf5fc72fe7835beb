"""Dispatches the messages that arrive on the mesh's TCP connections to the handshake, the topology, the
gossip channels and the transports.

A peer that has a link may open a second connection, which waits as a *duplicate* (``link_lifecycle``). If the
duplicate comes from another process with the same peer ID, it has a *name conflict*: either the daemon has
restarted, or two machines share the ID. Its messages are then deferred until it replaces the link. If data
arrives on the old link first, both processes are alive, and one of them is refused.
"""

from collections.abc import Iterable, Sequence
from enum import Enum, auto

from tulle.errors import BadMessage, Incompatible
from tulle.instant import Instant
from tulle.mesh.gossip.router import GossipRouter
from tulle.mesh.handshakes import Handshakes
from tulle.mesh.link_lifecycle import LinkLifecycle, LinkParts
from tulle.mesh.links.connection import Link
from tulle.mesh.links.handshake import CLONE, Unacceptable, shown
from tulle.mesh.links.inbound_budget import InboundBudget
from tulle.mesh.links.problems import ProblemKind
from tulle.mesh.liveness import Liveness
from tulle.mesh.mesh_events import CloseLink, Planned, TransportControl
from tulle.mesh.topology import digests, encoding
from tulle.mesh.topology.dissemination import CHANNEL as WEAVE_TOPOLOGY_CHANNEL
from tulle.mesh.views import DialFailure, LinkState
from tulle.mesh.wire_protocol import (
    BroadcastMessage,
    CloseReason,
    Control,
    Features,
    GossipMessage,
    Heartbeat,
    HeartbeatRequest,
    KeyExchange,
    Message,
    UnicastMessage,
)

MAX_REASON = 500
"""Maximum characters shown of the other end's closing message."""


class Content(Enum):
    """What a chunk of received bytes contained. The node can postpone its reaction to the first two kinds."""

    TOPOLOGY = auto()  # only descriptions of peers, in tulle's format
    GOSSIP = auto()  # only gossip and broadcasts
    OTHER = auto()  # anything else, such as a handshake, a unicast or an error


def _content_of(items: Sequence[Features | Message]) -> Content:
    channels = [item.channel for item in items if isinstance(item, GossipMessage | BroadcastMessage)]
    if len(channels) < len(items):  # some item is neither gossip nor a broadcast
        return Content.OTHER
    return Content.TOPOLOGY if set(channels) <= {encoding.CHANNEL} else Content.GOSSIP


class Inbound:
    """Parses what arrives, and closes connections that send invalid messages."""

    def __init__(
        self,
        parts: LinkParts,
        handshakes: Handshakes,
        lifecycle: LinkLifecycle,
        liveness: Liveness,
        gossip: GossipRouter,
    ) -> None:
        self._links, self._problems = parts.links, parts.problems
        self._emit, self._wake = parts.emit, parts.wake
        self._handshakes, self._lifecycle, self._liveness = handshakes, lifecycle, liveness
        self._topology_updates, self._gossip = parts.topology_updates, gossip
        self._budget = InboundBudget()  # limits the bytes that each source may send

    def received(self, link: Link, data: bytes, now: Instant) -> Content:
        """Parse and dispatch the bytes that have arrived on a connection."""
        try:
            arrived = link.receive(data, now)
        except BadMessage as error:
            if link.hello is None:  # still in the handshake
                self._handshakes.unreadable(link, error, now)
            else:
                self._lifecycle.close(link, str(error), now, DialFailure.REJECTED)
            return Content.OTHER
        if link.peer is not None and link.is_up:
            self._liveness.heard(link, now)
            for duplicate in self._links.duplicates(link.peer):
                if duplicate.name_conflict:  # the data shows that the old process is still alive
                    self._handshakes.refuse_same_name(link, duplicate, now)
                if link.id not in self._links.all:  # the link has just been closed, as its peer is the clone
                    return Content.OTHER
        self._topology_updates.link_heard(link)  # sends the changes that were held back while it was silent
        self._process(link, arrived, now)
        return _content_of(arrived) if link.is_up else Content.OTHER

    def process_deferred(self, now: Instant) -> None:
        """Process the deferred messages of connections that have become links."""
        for link in self._links.take_promoted():
            self._process(link, link.take_deferred(), now)

    def _process(self, link: Link, items: Iterable[Features | Message], now: Instant) -> None:
        """Handle or defer each item in order. A bad or unacceptable item closes the connection.

        ``Features`` is what the other end says about itself in the handshake.
        """
        try:
            for item in items:
                if link.id not in self._links.all:  # an earlier item has closed the connection
                    return
                if link.name_conflict and not isinstance(item, Heartbeat | HeartbeatRequest | CloseReason):
                    link.defer(item)
                else:
                    self._handle(link, item, now)
        except BadMessage as error:
            if isinstance(error, Incompatible):  # ``status`` reports settings that conflict
                self._problems.note(ProblemKind.TERMS, str(error), now.mono)
            self._lifecycle.close(link, str(error), now, DialFailure.REJECTED)
        except Unacceptable as refusal:
            self._handshakes.refuse(link, refusal, now)
        else:
            if link.queue:  # there is data to send, such as a reply
                self._wake(link)

    def _handle(self, link: Link, item: Features | Message, now: Instant) -> None:
        is_ordinary_duplicate = link.state is LinkState.DUPLICATE and not link.name_conflict
        if is_ordinary_duplicate and not isinstance(item, CloseReason):
            # The other end uses this connection, although we have kept another one as the link.
            self._lifecycle.duplicate_used(link, now)
        if isinstance(item, GossipMessage | BroadcastMessage | UnicastMessage):
            self._budget.spend(link.source, len(item.payload), now.mono)
        match item:
            case Features():
                self._handshakes.receive(link, item, now)
            # The topology has three channels: one in Weave Net's format, one in tulle's, and one for digests.
            case GossipMessage(channel) | BroadcastMessage(channel) if channel == WEAVE_TOPOLOGY_CHANNEL:
                self._topology_updates.receive(link, item.payload, native_format=False, now=now)
            case GossipMessage(channel) if channel == encoding.CHANNEL:
                self._topology_updates.receive(link, item.payload, native_format=True, now=now)
            case GossipMessage(channel) if channel == digests.CHANNEL:
                self._topology_updates.receive_digest(link, item.payload, now)
            case GossipMessage():
                self._gossip.gossip(link, item, now)
            case BroadcastMessage():
                self._gossip.broadcast(link, item, now)
            case UnicastMessage(channel) if channel == WEAVE_TOPOLOGY_CHANNEL:
                raise BadMessage("the topology has no messages for a single peer")
            case UnicastMessage():
                self._gossip.unicast(link, item, now)
            case Control():
                self._handle_control(link, item)
            case HeartbeatRequest():
                link.queue.add_message(Heartbeat())
            case KeyExchange(payload) if link.key_renewal is not None:
                link.key_renewal.receive(payload, now.mono)
            case CloseReason(reason):
                self._handle_close(link, shown(reason, MAX_REASON), now)

    def _handle_close(self, link: Link, reason: str, now: Instant) -> None:
        """The other end has sent its reason for closing the connection."""
        # Close the socket without the final message that ``LinkLifecycle.close`` would send.
        self._emit(CloseLink(link.id, reason))
        if reason == Planned.IDLE:  # the other end no longer needs the link, which is not a refusal
            self._lifecycle.remove(link, Planned.IDLE, now, DialFailure.SILENT)
            return
        if reason.startswith(CLONE):  # it says that this machine is a copy of another host (``mesh.moves``)
            witness_ip, move_proof = link.remote[0], reason.removeprefix(CLONE).strip()
            self._handshakes.found_clone(witness_ip, move_proof, now)
        self._lifecycle.remove(link, f"refused by the peer: {reason}", now, DialFailure.REJECTED)

    def _handle_control(self, link: Link, message: Control) -> None:
        if message.transport >= len(link.transports):
            raise BadMessage(f"a control message for transport {message.transport}, which was not agreed on")
        if link.is_up:
            self._emit(TransportControl(link.id, message.transport, message.tag, message.payload))
