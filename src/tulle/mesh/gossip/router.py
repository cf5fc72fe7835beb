"""Routes the messages of gossip channels between peers, and repairs lost messages.

There are three kinds of messages:

- Gossip is merged. What was new is forwarded to random neighbours, and to all neighbours with few links.
- A broadcast is merged, and forwarded along the broadcast tree of its source.
- A unicast is forwarded unread to the next hop.

Periodically, each peer sends a digest of its state, or the complete state, to some neighbours. This repairs
lost messages.

``drain`` moves the keys of local changes from each channel's outbox into the queues of links. When a socket
is writable, ``encode`` reads the current records of these keys.

Merging a message yields three sets of keys: all that the message had (``received``), the keys that changed
our state (``fresh``), and the keys for which the sender needs our newer state (``outdated``). A channel is
*bulky* if one change takes many bytes; its gossip is delayed and combined.

``links.up`` has the link to each neighbour, and ``links.natives()`` the neighbours that run tulle.
``routes.broadcast_all(source)`` are this host's children in the broadcast tree of ``source``.
"""

import math
from collections.abc import Callable, Set
from itertools import islice
from random import Random

from tulle.errors import BadMessage, Incompatible
from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Broadcast, Channel, Gossip, Keys, Merged, NeighbourUnicasts, Outgoing
from tulle.mesh.gossip import anti_entropy, bucket_sync
from tulle.mesh.gossip.anti_entropy import AntiEntropy
from tulle.mesh.gossip.backup_copies import BackupCopies, backup_recipients
from tulle.mesh.gossip.bucket_sync import BucketSync
from tulle.mesh.gossip.coalescing import Coalescing
from tulle.mesh.gossip.duplicates import DuplicateFilter
from tulle.mesh.gossip.unknown_channels import UnknownChannel
from tulle.mesh.links.connection import Link
from tulle.mesh.links.problems import ProblemKind, Problems
from tulle.mesh.links.send_queue import StatePart
from tulle.mesh.links.table import LinkTable
from tulle.mesh.load import Load
from tulle.mesh.mesh_events import Log, MeshEvent
from tulle.mesh.peername import PeerName, format_name
from tulle.mesh.topology import digests, dissemination
from tulle.mesh.topology.random_neighbours import gossip_recipients, random_neighbours
from tulle.mesh.topology.routes import Routes
from tulle.mesh.wire_protocol import BroadcastMessage, GossipMessage, Message, UnicastMessage

PERIOD_SECONDS = 30.0  # the average time between two periodic rounds
PERIOD_BYTES = 32 * 1024
"""The bytes that one periodic round may spend on the complete state of one channel. However large the state
is, at least one neighbour receives it."""

DIGEST_NEIGHBOURS = 3
"""How many neighbours get the digests of all channels each time."""

COMPARE_DELAY_SECONDS = 2.0
"""Broadcasts may miss peers while the topology changes. So tulle peers compare digests this long after the
last change of the topology. By then, the gossip that a new link has caused has arrived."""

MAX_PAYLOAD = 10 * 1024 * 1024 - 1024
MAX_UNKNOWN_CHANNELS = 16
MAX_CHANNEL_NAME = 64


class GossipRouter:
    """The part of the mesh that serves all channels except the topology, which ``TopologyUpdates``
    handles."""

    def __init__(
        self,
        me: PeerName,
        routes: Routes,
        links: LinkTable,
        load: Load,
        problems: Problems,
        rng: Random,
        emit: Callable[[MeshEvent], None],
        wake: Callable[[Link], None],
        send_description: Callable[[Link, PeerName], None],
        is_partial_mesh: Callable[[], bool],
    ) -> None:
        self._me = me
        self._routes = routes
        self._links = links
        self._load = load
        self._problems = problems
        self._rng = rng
        self._emit = emit
        self._wake = wake  # called after something was queued for a link
        self._send_description = send_description
        """Queues a peer's topology entry for a link if it is still delayed, so that it precedes that peer's
        broadcast."""
        self._is_partial_mesh = is_partial_mesh
        self._channels: dict[str, Channel] = {}
        self._unknown_channels: dict[str, UnknownChannel] = {}  # channels that this host only forwards

        # Forwarding changes.
        self._backup_copies = BackupCopies(links, wake)  # repeats changes outside the broadcast tree
        self._coalescing = Coalescing(self._queue_gossip)  # delays and combines the gossip that is passed on
        self._gossip_targets: dict[PeerName | None, list[PeerName]] = {}
        """By the neighbour that has sent a change (None: no such neighbour), the random neighbours that get
        it from us. They stay the same until the next ``drain``, so that changes of several channels share
        their packets."""
        self._duplicates = DuplicateFilter()  # accepts each source's broadcasts from only one neighbour

        # Repairing losses: anti-entropy compares digests, and bucket sync sends the parts that differ.
        self._bucket_sync = BucketSync()
        self._anti_entropy = AntiEntropy(me, self._channels, links, load, wake, self._bucket_sync.send_state)
        self.stalls = self._anti_entropy.stalls  # finds neighbours with which gossip is stuck
        self._state_sizes: dict[str, int] = {}  # the bytes of each channel's complete state
        self._period_at: float | None = None  # the next periodic round; None before the first tick
        self._compare_at = math.inf  # when to compare digests; each topology change postpones it
        self._compare_by = math.inf  # in a partial mesh: when to compare them even if the changes go on

    def add_channel(self, channel: Channel) -> None:
        """Add a channel. Raises ValueError if its name is taken."""
        if channel.name in self._channels:
            raise ValueError(f"there is a channel {channel.name} already")
        self._channels[channel.name] = channel
        self._bucket_sync.add_channel(channel)

    # -- receiving ---------------------------------------------------------------------------------------

    def gossip(self, link: Link, message: GossipMessage, now: Instant) -> None:
        """Process gossip or a digest from a neighbour. Raises Incompatible."""
        try:
            if message.channel == anti_entropy.CHANNEL:
                self._anti_entropy.receive_digest(link, message.payload, now)
            elif message.channel == bucket_sync.CHANNEL:
                self._bucket_sync.receive(link, message.payload)
            else:
                self._merge_gossip(link, message, now)
        except BadMessage as error:
            self._drop_bad(link, message, error, now)

    def _merge_gossip(self, link: Link, message: GossipMessage, now: Instant) -> None:
        channel = self._find_or_add_channel(message.channel)
        if channel is None or link.peer is None:
            return
        is_broadcast = False
        merged = channel.merge(link.session.dialect, message.payload, link.peer, is_broadcast, now)
        self._after_merge(link, message, merged, now)
        if merged.fresh:
            self._coalescing.add(channel.name, merged.fresh, link.peer, now)

    def broadcast(self, link: Link, message: BroadcastMessage, now: Instant) -> None:
        """Merge and forward a broadcast. Raises a channel's Incompatible only if the neighbour is the
        source."""
        channel = self._find_or_add_channel(message.channel)
        if channel is None or link.peer is None or message.src == self._me:
            return
        is_broadcast = True
        try:
            merged = channel.merge(link.session.dialect, message.payload, message.src, is_broadcast, now)
        except BadMessage as error:
            self._drop_bad(link, message, error, now)
            return
        self._after_merge(link, message, merged, now)
        # While the topologies differ, copies arrive over several paths and in loops. So for each source, only
        # the copies from one neighbour are forwarded along the tree.
        is_usual_neighbour = self._duplicates.accept(message.src, link.peer, self._links.up, now.mono)
        if is_usual_neighbour:
            self._broadcast(channel.name, message.src, merged.received, skip=link.peer)
            if merged.fresh and not self._coalescing.is_bulky(channel.name):
                self._add_backup_copies(channel.name, merged.fresh, message.src, link.peer, now)
        elif merged.fresh:  # a copy from a second neighbour: pass its news on as gossip, which cannot loop
            self._coalescing.add(channel.name, merged.fresh, link.peer, now)

    def _add_backup_copies(
        self, channel: str, keys: Keys, source: PeerName, sender: PeerName, now: Instant
    ) -> None:
        """In case the broadcast tree is broken, repeat a change to some neighbours outside our branch."""
        served = {source, sender, *self._routes.broadcast_all(source)}
        unserved = (self._links.natives() & self._live_neighbours()) - served
        recipients = backup_recipients(self._me, unserved, self._routes.neighbours_of(source))
        self._backup_copies.add(channel, keys, recipients, now.mono)

    def unicast(self, link: Link, message: UnicastMessage, now: Instant) -> None:
        """Deliver or forward a unicast. Raises a channel's Incompatible only if the neighbour is the
        source."""
        if message.dst != self._me:
            self._forward(message, came_from=link.peer)
            return
        channel = self._find_or_add_channel(message.channel)
        if channel is None or (isinstance(channel, NeighbourUnicasts) and message.src != link.peer):
            return  # such a channel accepts no unicasts that were forwarded
        try:
            channel.receive(link.session.dialect, message.payload, message.src, now)
        except BadMessage as error:
            self._drop_bad(link, message, error, now)

    # -- sending -----------------------------------------------------------------------------------------

    def neighbour_up(self, link: Link, now: Instant) -> None:
        """Repeat recent changes to a new neighbour: its earlier route may have used a failed link."""
        if link.peer is not None and link.peer in self._links.natives() and self._is_partial_mesh():
            self._backup_copies.repeat_recent(link.peer, now.mono)

    def send_state(self, link: Link) -> None:
        """Queue the complete state of all channels for a new neighbour.

        If the link replaces another link to the same process, the peer has nearly everything. Then digests
        are compared instead, for the channels where that is possible.
        """
        old_hello, hello = link.replaces, link.hello  # the peer's handshakes on the two links
        is_same_process = old_hello and hello and old_hello.uid == hello.uid
        to_send = self._anti_entropy.repair(link) if is_same_process else self._channels
        for channel in to_send:
            self._bucket_sync.send_state(link, channel)

    def drain(self) -> None:
        """Queue the messages in the channels' outboxes."""
        for channel in self._channels.values():
            if channel.outbox:
                outgoing = list(channel.outbox)
                channel.outbox.clear()
                for item in outgoing:
                    self._send(channel.name, item)
        self._gossip_targets.clear()

    def encode(self, link: Link, part: StatePart, now: Instant) -> list[Message]:
        """The messages for a queued ``part``, from the current state of its channel."""
        if part.channel == anti_entropy.CHANNEL:
            return [*self._anti_entropy.encode(part.keys or NO_KEYS, now)]
        if part.channel == bucket_sync.CHANNEL:
            payloads = self._bucket_sync.encode(part.keys or NO_KEYS)
            return [self._message(part, payload) for payload in payloads]
        channel = self._channels.get(part.channel) or self._unknown_channels[part.channel]
        if part.keys is None:  # the complete state
            payloads = channel.encode_all(link.session.dialect, now)
            self._state_sizes[part.channel] = sum(map(len, payloads))
        else:
            payloads = _encode_some(channel, link.session.dialect, part.keys, now)
        return [self._message(part, payload) for payload in payloads if self._fits(part, payload)]

    # -- time --------------------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        if self._period_at is None:
            return -math.inf
        return min(
            self._period_at,
            self._compare_at,
            self._compare_by,
            self._coalescing.next_deadline(),
            self._backup_copies.due,
            self.stalls.due,
        )

    def topology_changed(self, now: Instant) -> None:
        """Schedule a comparison of digests.

        It is delayed, because changes in flight would make the digests differ, and complete states would be
        sent.
        """
        delay = COMPARE_DELAY_SECONDS + self._load.extra_exchange_timeout  # longer under load
        self._compare_at = now.mono + delay
        if self._is_partial_mesh():  # its links keep changing long after an outage
            self._compare_by = min(self._compare_by, now.mono + 2 * delay)
        self._anti_entropy.reset()

    def tick(self, now: Instant) -> None:
        if self._period_at is None:
            self._period_at = now.mono + PERIOD_SECONDS * (0.5 + self._rng.random())
        self._coalescing.tick(now)
        self._backup_copies.tick(now.mono)
        self.stalls.tick(now.mono)
        if now.mono >= min(self._compare_at, self._compare_by):
            self._compare_by = math.inf
            if now.mono >= self._compare_at:  # otherwise ``_compare_by`` has forced it: compare again later
                self._compare_at = math.inf
            partners = self._digest_partners()
            for name in self._channels:
                self._anti_entropy.queue_digests(name, partners, now)
        if now.mono >= self._period_at:
            self._period_at = now.mono + PERIOD_SECONDS * (0.9 + 0.2 * self._rng.random())
            self._periodic_round(now)

    def _periodic_round(self, now: Instant) -> None:
        """Send digests to random neighbours, and complete states to those that cannot compare digests."""
        # First the topology, which has one channel for its digest and one for its state.
        natives, partners = self._links.natives(), self._digest_partners()
        for neighbour in sorted(natives.intersection(partners)):
            self._links.up[neighbour].queue.add_gossip(digests.CHANNEL, NO_KEYS)
            self._wake(self._links.up[neighbour])
        self._queue_complete_state(dissemination.CHANNEL, [peer for peer in partners if peer not in natives])
        for name in self._channels:
            need_state = self._anti_entropy.queue_digests(name, partners, now)
            self._queue_complete_state(name, need_state)

    def _digest_partners(self) -> list[PeerName]:
        """The random neighbours for one round of digests or complete states.

        ``DIGEST_NEIGHBOURS`` limits only the tulle peers among them, because Weave Net peers expect their
        periodic gossip.
        """
        natives = self._links.natives()
        chosen = random_neighbours(
            self._routes, self._rng, natives & self._live_neighbours(), limit=DIGEST_NEIGHBOURS
        )
        chosen += random_neighbours(self._routes, self._rng, self._links.up.keys() - natives)
        self._rng.shuffle(chosen)
        return chosen

    def _queue_complete_state(self, channel: str, neighbours: list[PeerName]) -> None:
        """Queue the complete state for as many of these neighbours as ``PERIOD_BYTES`` allows."""
        affordable = max(1, PERIOD_BYTES // max(1, self._state_sizes.get(channel, 1)))
        for neighbour in neighbours[:affordable]:
            link = self._links.up[neighbour]
            link.queue.add_full(channel)
            self._wake(link)

    def note_size(self, channel: str, size: int) -> None:
        """Set the size of the complete state of a channel that is encoded elsewhere."""
        self._state_sizes[channel] = size

    # -- internals ---------------------------------------------------------------------------------------

    def _live_neighbours(self) -> Set[PeerName]:
        """The neighbours whose links are not stale; all neighbours if every link is stale.

        A failed link stays open for many seconds, and gossip over it would be lost.
        """
        return self._links.not_stale or self._links.up.keys()

    def _remember_for_backup(self, channel: str, keys: Keys) -> None:
        """Note a recent change, for ``neighbour_up`` to repeat."""
        if not self._coalescing.is_bulky(channel):
            self._backup_copies.note_change(channel, keys)

    def _find_or_add_channel(self, name: str) -> Channel | None:
        """The channel with this name. An unknown name gets an ``UnknownChannel``, or None beyond the
        limits."""
        channel = self._channels.get(name) or self._unknown_channels.get(name)
        if (
            channel is None
            and len(self._unknown_channels) < MAX_UNKNOWN_CHANNELS
            and len(name) <= MAX_CHANNEL_NAME
        ):
            channel = self._unknown_channels[name] = UnknownChannel(name)
        return channel

    def _send(self, channel: str, item: Outgoing) -> None:
        if isinstance(item, Broadcast | Gossip):
            self.stalls.changed(channel)
        if isinstance(item, Broadcast):
            self._remember_for_backup(channel, item.keys)
            self._broadcast(channel, self._me, item.keys, skip=None)
        elif isinstance(item, Gossip) and self._coalescing.is_bulky(channel):
            self._coalescing.defer(channel, item.keys, None)
        elif isinstance(item, Gossip):
            self._queue_gossip(channel, item.keys, skip=None)
        else:
            self._forward(UnicastMessage(channel, self._me, item.dst, item.payload), came_from=None)

    def _queue_gossip(self, channel: str, keys: Keys, skip: PeerName | None) -> None:
        """Queue these keys for random neighbours, except ``skip``, from which the change has come."""
        targets = self._gossip_targets
        if skip not in targets:
            targets[skip] = gossip_recipients(self._routes, self._rng, self._live_neighbours(), skip)
        for link in filter(None, map(self._links.up.get, targets[skip])):
            link.queue.add_gossip(channel, keys)
            self._wake(link)

    def _broadcast(self, channel: str, source: PeerName, keys: Keys, skip: PeerName | None) -> None:
        if not keys:
            return
        for neighbour in self._routes.broadcast_all(source):
            link = self._links.up.get(neighbour)
            if link is not None and neighbour != skip:
                self._send_description(link, source)
                link.queue.add_broadcast(channel, source, keys)
                self._wake(link)

    def _forward(self, message: UnicastMessage, came_from: PeerName | None) -> None:
        """Queue a unicast for its next hop. It is dropped if that hop is unknown, or is where it came
        from."""
        hop = self._routes.unicast_all.get(message.dst)
        link = self._links.up.get(hop) if hop is not None else None
        if link is None or hop == came_from:
            self._emit(
                Log("debug", f"no route to {format_name(message.dst)} for a message on {message.channel}")
            )
        elif link.queue.add_message(message):
            self._wake(link)
        else:
            self._emit(
                Log("debug", f"too many messages wait for {format_name(message.dst)}; one was dropped")
            )

    def _after_merge(
        self, link: Link, message: GossipMessage | BroadcastMessage, merged: Merged, now: Instant
    ) -> None:
        """Note the change, and send our state to the neighbour if it sent older state."""
        if self._is_partial_mesh():
            self._coalescing.note_message(message.channel, len(message.payload), merged.received)
        if merged.fresh:
            self._anti_entropy.changed(message.channel, now)
            self._remember_for_backup(message.channel, merged.fresh)
        if merged.outdated:
            link.queue.add_gossip(message.channel, merged.outdated)
            self._wake(link)

    def _drop_bad(
        self,
        link: Link,
        message: GossipMessage | BroadcastMessage | UnicastMessage,
        error: BadMessage,
        now: Instant,
    ) -> None:
        """Log and drop a message that cannot be read. The connection stays, with one exception.

        An ``Incompatible`` error about the neighbour's own message is raised again, which closes the
        connection. For other errors, closing would only partition the cluster: neighbours forward what they
        cannot read themselves, and send their state again on each new connection.
        """
        if isinstance(error, Incompatible):
            if isinstance(message, GossipMessage) or message.src == link.peer:
                raise error
            self._problems.note(ProblemKind.TERMS, str(error), now.mono)
        self._emit(
            Log(
                "warning",
                f"a bad message from {format_name(message.src)} on {message.channel} was dropped: {error}",
            )
        )

    def _message(self, part: StatePart, payload: bytes) -> Message:
        if part.source is None:
            return GossipMessage(part.channel, self._me, payload)
        return BroadcastMessage(part.channel, part.source, payload)

    def _fits(self, part: StatePart, payload: bytes) -> bool:
        if len(payload) <= MAX_PAYLOAD:
            return True
        self._emit(
            Log("error", f"the state of {part.channel} is too large to be sent ({len(payload)} bytes)")
        )
        return False


def _encode_some(channel: Channel, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
    """Encode the records with these keys. Halves the set of keys until each payload fits into a message, or
    has only one key."""
    payloads = channel.encode_some(dialect, keys, now)
    if len(keys) < 2 or all(len(payload) <= MAX_PAYLOAD for payload in payloads):
        return payloads
    half = frozenset(islice(keys, len(keys) // 2))
    return [payload for part in (half, keys - half) for payload in _encode_some(channel, dialect, part, now)]
