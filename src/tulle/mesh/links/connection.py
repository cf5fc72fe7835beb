"""The state machine of one TCP connection between two daemons, without I/O.

    HANDSHAKE --features--> DUPLICATE or PENDING <--set_established--> ESTABLISHED
        |                       |          |                                |
        +-----------------------+----------+--------> closed <--------------+

- HANDSHAKE: the ends exchange their *features*, a table of their properties, for ten seconds at most.
- PENDING: this connection is the link to its peer. Gossip flows, and the transports test their paths.
- ESTABLISHED: container frames flow too.
- DUPLICATE: the handshake succeeded, but there is already a link to the same peer, and it is preferred. The
  end that dialled closes the duplicate. The other end waits a moment. If the duplicate stays open, then the
  dialling end has lost the preferred link, and the duplicate replaces it.

A duplicate has a *name conflict* if it comes from another process than the link, although both have the same
peer ID. Either the peer has restarted, or two hosts have the same ID. The duplicate replaces the link if the
old process no longer replies. Otherwise one of the two is refused.

Liveness is separate from these states. ``Liveness`` calls ``probe`` to request a heartbeat, and may set a
``may_`` flag for what it suspects. The link becomes ``silent`` if the reply is overdue, with these effects:

    silent                      the link is ``stale``: its peer is dialled at other addresses
    silent and may_hang         the link also ``hangs``: routes avoid it
    silent and may_be_dropped   the link's own address is dialled again too

``Liveness`` clears all three flags when data arrives.
"""

import math

from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.links.handshake import PeerHello
from tulle.mesh.links.key_renewal import KeyRenewal
from tulle.mesh.links.send_queue import SendQueue
from tulle.mesh.mesh_events import Address, LinkId
from tulle.mesh.peer_addresses import source, without_zone
from tulle.mesh.peername import PeerName
from tulle.mesh.views import LinkState, LinkView
from tulle.mesh.wire_protocol import Features, Heartbeat, HeartbeatRequest, KeyExchange, Message, Session

HANDSHAKE_SECONDS = 10.0
HEARTBEAT_SECONDS = 30.0  # between two heartbeats on a link
TIMEOUT_SECONDS = 60.0  # a link without any data for this long is closed
EXTRA_SECONDS = 5.0
"""Additional time for a peer if this daemon itself was late, because the reply may be waiting unread."""

SILENT_SECONDS = 1.0
"""How long a peer whose frames have stopped may take to reply before it is dialled at other addresses."""

DUPLICATE_SECONDS = 5.0  # how long a duplicate waits for the other end to close it
NAME_CHECK_SECONDS = 3.0
"""How long a tulle peer may take to confirm that its process is still running."""

WEAVE_NAME_CHECK_SECONDS = HEARTBEAT_SECONDS + DUPLICATE_SECONDS
"""The same for a Weave Net peer, which ignores heartbeat requests, but sends heartbeats."""

MAX_DEFERRED = 2048
MAX_DEFERRED_BYTES = 4 * 1024 * 1024
"""Limits on the messages that are stored during a name conflict."""


class Link:
    """One TCP connection in any state. It is the link to its peer only while it ``is_up``."""

    def __init__(
        self,
        link: LinkId,
        remote: Address,
        local: Address,
        outbound: bool,
        session: Session,
        now: Instant,
        preference: int = 0,
        conn_id: int = 0,
    ) -> None:
        # The TCP connection.
        self.id = link
        self.remote = remote
        self.source = source(remote[0])  # what limits on connections count: an IPv4 address or an IPv6 /64
        self.local = local
        self.outbound = outbound  # this end has dialled
        self.session = session  # converts between bytes and messages
        self.queue = SendQueue()
        self.opened = now.mono
        # The results of the handshake.
        self.hello: PeerHello | None = None  # what the other end has said about itself
        self.feature_names: frozenset[str] = frozenset()  # the features in its handshake
        self.conn_id = conn_id  # our random number in the handshake
        self.conn_uid = 0  # the XOR of both ends' ``conn_id``, so it is the same at both ends
        self.transports: tuple[str, ...] = ()  # those that both ends offer
        self.both_trusted = False  # each end has the other in its trusted subnets
        self.preference = preference  # how much the end that dialled prefers this address
        self.key_renewal: KeyRenewal | None = None
        # Its role among the connections to its peer.
        self.state = LinkState.HANDSHAKE
        self.up_since = math.inf  # when it became the link
        self.replaces: PeerHello | None = None
        """The hello of the older link that this link has replaced, if any. Gossip may have been lost
        there."""
        self.is_forgotten = False  # a user has run ``host forget`` for the peer since this link came up
        self.name_conflict = False
        self._deferred: list[Message] = []  # received during the name conflict
        self._deferred_bytes = 0
        # Liveness.
        self.last_heard = now.mono  # when the other end last sent anything
        self.lost_address = False  # ``local`` has been removed from the host, which makes the link ``stale``
        self.silent = False  # the reply to a ``probe`` is overdue
        self.may_hang = False
        """The unanswered ``probe`` asks whether the daemon hangs, while its kernel carries frames."""
        self.may_be_dropped = False
        """The unanswered ``probe`` asks whether a router or firewall has forgotten this connection."""
        # Timers, on the monotonic clock.
        self._silent_at = math.inf  # when an unanswered ``probe`` makes the link ``silent``
        self._timeout_at = now.mono + HANDSHAKE_SECONDS  # when it has ``timed_out``, in any state
        self._extended_at = -math.inf  # the last successful ``extend``
        self._heartbeat = math.inf  # when the next heartbeat is due
        self.queue.add_raw(session.start())

    @property
    def peer(self) -> PeerName | None:
        """The peer at the other end; None before its handshake."""
        return self.hello.name if self.hello else None

    @property
    def is_native(self) -> bool:
        return self.hello is not None and self.hello.is_tulle

    @property
    def is_up(self) -> bool:
        """Whether this is the link to its peer."""
        return self.state in (LinkState.PENDING, LinkState.ESTABLISHED)

    @property
    def is_translated(self) -> bool:
        """Whether there is a NAT between the two hosts."""
        ends = without_zone(self.local[0]), without_zone(self.remote[0])
        return self.hello is not None and self.hello.is_translated(*ends)

    @property
    def stale(self) -> bool:
        """Whether the link seems dead. A stale link is kept until there is a replacement."""
        return self.lost_address or self.silent

    @property
    def awaits_reply(self) -> bool:
        """Whether a ``probe`` is unanswered, overdue or not."""
        return self.silent or self._silent_at < math.inf

    @property
    def hangs(self) -> bool:
        """Whether routes must avoid this link: the peer's daemon hangs, so its kernel's tables are
        outdated."""
        return self.may_hang and self.silent

    @property
    def next_deadline(self) -> float:
        return min(self._timeout_at, self._heartbeat, self._silent_at)

    def receive(self, data: bytes, now: Instant) -> list[Features | Message]:
        """Parse bytes from the other end. Raises BadMessage."""
        self.last_heard = now.mono
        self._silent_at = math.inf
        if self.is_up:
            self._timeout_at = now.mono + TIMEOUT_SECONDS
        try:
            return self.session.receive(data)
        finally:  # even a failed handshake may have a reply, which tells the other end about the failure
            self.queue.add_raw(self.session.data_to_send())

    def set_hello(self, hello: PeerHello, conn_uid: int) -> None:
        self.hello = hello
        self.conn_uid = conn_uid
        if not self.outbound:  # the end that has dialled decides the preference
            self.preference = hello.preference or 0

    def promote(self, now: Instant) -> None:
        """Make this connection the link to its peer."""
        self.state = LinkState.PENDING
        self.name_conflict = False
        self.up_since = now.mono
        self._timeout_at = now.mono + TIMEOUT_SECONDS
        self._heartbeat = now.mono + HEARTBEAT_SECONDS

    def wait_as_duplicate(self, now: Instant) -> None:
        """Another connection to this peer is preferred: wait for the other end to close this connection."""
        self.state = LinkState.DUPLICATE
        self._timeout_at = now.mono + DUPLICATE_SECONDS

    def wait_for_name_check(self, now: Instant, seconds: float) -> None:
        """Another process with this peer ID has the link: wait until we know whether it is still running."""
        self.state = LinkState.DUPLICATE
        self.name_conflict = True
        self._timeout_at = now.mono + seconds

    def defer(self, message: Features | Message) -> None:
        """Store a message until the name conflict is resolved. Raises BadMessage if there are too many."""
        assert not isinstance(message, Features)
        self._deferred.append(message)
        self._deferred_bytes += len(getattr(message, "payload", b""))
        if len(self._deferred) > MAX_DEFERRED or self._deferred_bytes > MAX_DEFERRED_BYTES:
            raise BadMessage("there is another connection under this name, and this one says too much")

    def take_deferred(self) -> list[Message]:
        deferred, self._deferred = self._deferred, []
        return deferred

    def set_established(self, established: bool) -> None:
        """Record whether container frames pass."""
        self.state = LinkState.ESTABLISHED if established else LinkState.PENDING
        if not established:
            # Frames have stopped too, so the cause is the underlay and not a hung daemon. TCP recovers later
            # than the frames do, and the flag would make routes avoid the working link until then.
            self.may_hang = False

    def probe(self, now: Instant, seconds: float, extra_silence: float = 0.0) -> None:
        """Ask the other end for a heartbeat, and time out after ``seconds`` without a reply.

        The link becomes ``silent`` after ``SILENT_SECONDS`` plus ``extra_silence``.
        """
        self._timeout_at = min(self._timeout_at, now.mono + seconds)
        self._silent_at = min(self._silent_at, now.mono + SILENT_SECONDS + extra_silence)
        self.queue.add_message(HeartbeatRequest())

    def extend(self, now: Instant, seconds: float = EXTRA_SECONDS) -> bool:
        """Time out ``seconds`` from now instead. Returns False, and does nothing, if that was done already.

        A link that is up can be extended again after data has arrived; any other connection only once.
        """
        waiting_since = self.last_heard if self.is_up else self.opened
        if self._extended_at >= waiting_since:
            return False
        self._extended_at = now.mono
        self._timeout_at = now.mono + seconds
        return True

    def tick(self, now: Instant) -> None:
        if now.mono >= self._silent_at:
            self.silent, self._silent_at = True, math.inf
        if now.mono >= self._heartbeat:
            self._heartbeat = now.mono + HEARTBEAT_SECONDS
            self.queue.add_message(Heartbeat())
            if self.key_renewal:
                for payload in self.key_renewal.messages(now.mono):
                    self.queue.add_message(KeyExchange(payload))

    def timed_out(self, now: Instant) -> bool:
        return now.mono >= self._timeout_at

    def view(self) -> LinkView:
        hello = self.hello
        return LinkView(
            link=self.id,
            state=self.state,
            remote=self.remote,
            local=self.local,
            outbound=self.outbound,
            peer=hello.name if hello else None,
            nickname=hello.nickname if hello else "",
            conn_uid=self.conn_uid,
            transports=self.transports,
            encrypted=self.session.session_key is not None,
            both_trusted=self.both_trusted,
            opened=self.opened,
            last_heard=self.last_heard,
            cluster_options=self.hello.cluster_options if self.hello else "",
            translated=self.is_translated,
        )
