"""Sends changes of the topology to the neighbours that need them.

A change is a new *description*: a peer's versioned list of its own links. In a full mesh, each peer sends its
description directly to all others. Plain gossip would also forward it to random neighbours, and each peer
would receive it many times. Two rules avoid that:

- For each description, we remember which neighbours have it, and do not send it to them again (``Receipts``).
- If a tulle peer sends us a change, we know that its other neighbours get the change too. So we forward a
  change only to the neighbours that have no link to its sender (``Fanout``).

A change takes these steps:

1. ``changed`` (our own change) or ``receive`` adds the described peer to ``_pending`` for some neighbours.
2. After a short delay, ``tick`` moves it into each link's queue. The delay combines several changes into one
   message. It grows while there are many changes, and above a byte rate, which limits the work in large
   meshes.
3. When the socket is writable, ``payloads`` encodes the current descriptions that the neighbour still lacks.

While a neighbour does not reply to a probe, step 2 puts its changes into ``_held`` instead, because they
would be outdated on arrival. ``release`` queues them later.

When a link fails or ends, the descriptions that may have been lost on it are sent again. To find them,
``_sources`` records when each description came, and its *sender*: the neighbour from which it came, or None
if we changed it ourselves. There are three cases:

    our link ends                    ``_ended_links`` keeps what that neighbour gets if it reconnects
    a sender loses a neighbour       ``_resend`` forwards what the sender may not have forwarded
    frames stop on an open link      ``expedite_failure`` sends both ends what they may have missed

A set of peer IDs (``names``) stands for these peers' descriptions. ``Fanout.not_neighbours_of(peer, names)``
removes the descriptions that ``peer`` gets from their own authors, because it has a link to them.
"""

import math
from collections.abc import Callable, Iterable
from itertools import chain
from random import Random
from typing import NamedTuple

from tulle.instant import Instant
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket
from tulle.mesh.topology.encoding import Descriptions
from tulle.mesh.topology.fanout import Fanout
from tulle.mesh.topology.link_failures import LinkFailures, failed_links
from tulle.mesh.topology.receipts import DescriptionSources, Receipts
from tulle.mesh.topology.repair import MissingPeers, SelfCorrections
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import Merge, Topology
from tulle.mesh.wire_protocol.weave.topology import decode_topology, encode_topology, without_dials_over_ipv6

CHANNEL = "topology"

FIRST_DELAY_SECONDS = 0.02  # the shortest delay of a change
MIN_INTERVAL_SECONDS = 0.25  # the interval between two messages after a quiet time
MAX_INTERVAL_SECONDS = 1.0
INTERVAL_SECONDS_PER_NEIGHBOUR = 0.1
"""While there are many changes, the interval between messages grows up to the larger of
``MAX_INTERVAL_SECONDS`` and this value times the number of neighbours.
"""
MAX_DELAY_SECONDS = 5.0
"""Changes are never delayed longer than this, even above the byte rate."""

URGENT_INTERVAL_SECONDS = 0.06
"""The interval after a link has failed (``link_failures``)."""

RECENT_SECONDS = 10.0
"""Descriptions older than this have arrived wherever they were sent."""

IN_FLIGHT_SECONDS = 3.0
"""Descriptions younger than this may not have arrived yet."""

BURST_BYTES = 1024 * 1024
BYTES_PER_SECOND = 256 * 1024
_CONNECTIONS_PER_PAYLOAD = 10_000  # see ``_split``


class _EndedLink(NamedTuple):
    """When a link ended, and the descriptions that may have been lost with it."""

    at: float
    unconfirmed: frozenset[PeerName]


class TopologyGossip:
    """Merges received descriptions, and schedules what each neighbour gets. ``TopologyUpdates`` calls it."""

    def __init__(
        self,
        topology: Topology,
        routes: Routes,
        links: LinkTable,
        rng: Random,
        wake: Callable[[Link], None],
    ) -> None:
        self._topology = topology
        self._links = links
        self._wake = wake  # tells the mesh that a link has data to send
        self._fanout = Fanout(topology, routes, links, rng)
        self._descriptions = Descriptions(topology.peers)  # encodes and decodes tulle's format
        self._receipts = Receipts()
        self._sources = DescriptionSources()
        # Requests the descriptions that have not arrived.
        self._missing_peers = MissingPeers(topology, routes, links, rng, self._request)
        self._corrections = SelfCorrections()  # when to correct a wrong description of this host
        self._ended_links: dict[PeerName, _EndedLink] = {}  # by former neighbour, in case it reconnects
        self._pending: dict[PeerName, set[PeerName]] = {}
        """By neighbour, the peers whose descriptions it gets at ``_send_at``."""
        self._held: dict[PeerName, set[PeerName]] = {}
        """The changes that are due for neighbours with an unanswered probe."""
        self._send_at = math.inf
        self._sent_at = -math.inf
        self._interval = MIN_INTERVAL_SECONDS
        self.link_failures = LinkFailures()
        self._budget = TokenBucket(BURST_BYTES, BYTES_PER_SECOND)

    # -- neighbours --------------------------------------------------------------------------------------

    def neighbour_up(self, peer: PeerName, now: Instant) -> None:
        """There is a link to this peer. Schedule the descriptions that it needs from us.

        These are the pending changes that ``Fanout`` expects us to forward to it, and the descriptions that
        may have been lost on its previous link.
        """
        # A new link suggests that an outage is over. Sending on the silent links shows which survived it.
        for neighbour in list(self._held):
            self.release(neighbour)
        self._receipts.neighbour_up(peer)
        # Which pending changes the peer needs depends on the neighbour that has sent each of them to us.
        pending = set().union(*self._pending.values())
        senders = set(map(self._sources.sender, pending))
        senders_to_forward = {sender for sender in senders if self._fanout.must_tell(peer, sender)}
        news = {name for name in pending if self._sources.sender(name) in senders_to_forward}
        ended = self._ended_links.pop(peer, None)
        if ended is not None:
            news |= ended.unconfirmed
        if news:
            self._schedule(peer, self._fanout.not_neighbours_of(peer, news), now)

    def neighbour_down(self, peer: PeerName, now: Instant) -> None:
        """A link has ended. Remember what the peer may have missed, and repeat what it may not have
        forwarded."""
        cutoff = now.mono - RECENT_SECONDS
        recently_sent = self._receipts.neighbour_down(peer) & self._sources.since(cutoff)
        unsent = self._pending.pop(peer, set()) | self._held.pop(peer, set())
        self._ended_links = {name: ended for name, ended in self._ended_links.items() if ended.at > cutoff}
        self._ended_links[peer] = _EndedLink(now.mono, recently_sent | unsent)
        self._resend(peer, self._fanout.neighbours_of(peer), now)
        self._missing_peers.topology_changed(now.mono)

    def release(self, peer: PeerName) -> None:
        """Send the changes that have waited for this neighbour to reply."""
        if held := self._held.pop(peer, None):
            self._queue(peer, *held)

    # -- changes -----------------------------------------------------------------------------------------

    def changed(self, names: Iterable[PeerName], now: Instant) -> None:
        """We changed the descriptions of these peers, or added them: send them to all neighbours."""
        news = frozenset(names)
        for name in news:
            self._receipts.reset(name)
            self._sources.set(name, None, now.mono)
        self._schedule_for_all(news, sender=None, now=now)

    def expedite_failure(self, before: PeerSummary | None, after: PeerSummary, now: Instant) -> None:
        """React to a changed description if it reports that frames have stopped on a link.

        The link's two ends may have missed recent descriptions. So each end that is our neighbour gets those
        that it may lack. Unless the link flaps, all pending changes are also sent early.
        """
        failed = failed_links(before, after)
        for ends in failed:
            self._fanout.link_failed(*ends)
        all_ends = chain.from_iterable(failed)  # each failed link is a pair of peers
        linked_ends = self._links.natives().intersection(all_ends) if failed else set()
        for end in sorted(linked_ends):
            recent = self._sources.since(now.mono - IN_FLIGHT_SECONDS) - {end}
            if lacking := self._receipts.missing(end, self._fanout.not_neighbours_of(end, recent)):
                self._schedule(end, lacking, now)
        is_urgent = self.link_failures.is_urgent(before, after, now.mono)  # also records the failure
        if is_urgent and self._pending:
            soon = max(now.mono + FIRST_DELAY_SECONDS, self._sent_at + URGENT_INTERVAL_SECONDS)
            self._send_at = min(self._send_at, soon)

    def receive(self, sender: Link, payload: bytes, native_format: bool, now: Instant) -> Merge:
        """Process descriptions from a neighbour, in tulle's format or in Weave Net's. Raises BadMessage."""
        peers = self._descriptions.decode(payload) if native_format else decode_topology(payload)
        before = {peer.name: self._topology.peers.get(peer.name) for peer in peers}
        merge = self._topology.merge(peers)
        for name in merge.fresh:  # the peers whose descriptions were news
            self._receipts.reset(name)
            self._sources.set(name, sender.peer, now.mono)
            previous = before[name]
            if previous is not None:
                lost_neighbours = previous.neighbours - self._topology.peers[name].neighbours
                self._resend(name, lost_neighbours, now)
        self._update_receipts(sender, peers, now)
        if merge.fresh:
            self._schedule_for_all(merge.fresh, sender.peer, now)
        for name in merge.fresh:
            if failed_links(before[name], self._topology.peers[name]):
                self._forward_failure(name, sender, now)
            self.expedite_failure(before[name], self._topology.peers[name], now)
        if merge.outdated:  # the peers of which we have a newer description than the sender
            self._send_newer(sender, merge.outdated, peers, now)
        if merge.self_conflict:  # the neighbour has a wrong description of this host
            self._corrections.contradicted(now.mono)
        self._missing_peers.topology_changed(now.mono)
        return merge

    def forget(self, names: Iterable[PeerName]) -> None:
        """These peers were removed from the topology."""
        gone = frozenset(names)
        self._receipts.forget(gone)
        self._sources.forget(gone)
        self._fanout.forget(gone)
        self.link_failures.forget(gone)
        self._descriptions.forget(gone)
        for pending in (*self._pending.values(), *self._held.values()):
            pending -= gone

    # -- sending -----------------------------------------------------------------------------------------

    def payloads(
        self, link: Link, keys: frozenset[PeerName] | None, native_format: bool, now: Instant
    ) -> list[bytes]:
        """Encode descriptions for a neighbour.

        If ``keys`` is None, it gets all descriptions. Otherwise it gets the descriptions of the peers in
        ``keys`` that it lacks. These may include placeholders, the empty descriptions of peers of which only
        the ID is known. A placeholder is a request: the neighbour replies with the real description.
        """
        peers = self._topology.peers
        if keys is None:
            chosen = [peer for name, peer in peers.items() if name not in self._topology.placeholders]
        else:
            missing = self._receipts.missing(link.peer, sorted(keys))
            chosen = [peers[name] for name in missing if name in peers]
        described = (peer.name for peer in chosen if peer.name not in self._topology.placeholders)
        self._receipts.add(link.peer, described)
        if native_format:
            payloads = [self._descriptions.encode(part) for part in _split(chosen)]
        else:
            payloads = [encode_topology(map(without_dials_over_ipv6, part)) for part in _split(chosen)]
        self._budget.spend(now.mono, sum(map(len, payloads)))
        return payloads

    def queue_initial_state(self, link: Link) -> None:
        """Queue the descriptions for a new neighbour, leaving out its own neighbours, which describe
        themselves to it."""
        if link.peer is None or not link.is_native:
            link.queue.add_full(CHANNEL)
            return
        names = self._fanout.not_neighbours_of(link.peer, self._topology.peers.keys())
        link.queue.add_gossip(CHANNEL, names | {self._topology.me.name})

    def send_now(self, link: Link, about: PeerName) -> None:
        """Do not delay the description of ``about`` for this neighbour: a message from that peer follows."""
        for waiting in (self._pending, self._held):
            if link.peer is not None and about in waiting.get(link.peer, ()):
                waiting[link.peer].discard(about)
                self._queue(link.peer, about)

    def is_quiet(self, now: Instant) -> bool:
        """Whether there were no changes recently, so that neighbours should have the same descriptions."""
        return not self._pending and not self._sources.since(now.mono - IN_FLIGHT_SECONDS)

    # -- time --------------------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        return min(self._send_at, self._corrections.due, self._missing_peers.due)

    def tick(self, now: Instant) -> None:
        """Queue the scheduled descriptions, and do everything else that is due."""
        is_correction_due = self._corrections.tick(now.mono)
        if is_correction_due:
            self.changed((self._topology.me.name,), now)
        self._missing_peers.tick(now.mono)
        if now.mono < self._send_at:
            return
        self._send_at = math.inf
        max_interval = max(MAX_INTERVAL_SECONDS, INTERVAL_SECONDS_PER_NEIGHBOUR * len(self._links.up))
        quiet = now.mono - self._sent_at > 2 * max_interval
        self._interval = MIN_INTERVAL_SECONDS if quiet else min(2 * self._interval, max_interval)
        self._sent_at = now.mono
        pending, self._pending = self._pending, {}
        for neighbour, names in pending.items():
            link = self._links.up.get(neighbour)
            if link is not None and link.awaits_reply:
                self._held.setdefault(neighbour, set()).update(names)
            else:
                self._queue(neighbour, *names)

    # -- internals ---------------------------------------------------------------------------------------

    def _request(self, neighbour: PeerName, name: PeerName) -> None:
        """Ask a neighbour for the description of ``name``, by sending it our empty one."""
        self._receipts.remove(neighbour, name)  # a request may be repeated
        self._queue(neighbour, name)

    def _queue(self, neighbour: PeerName, *names: PeerName) -> None:
        link = self._links.up.get(neighbour)
        if link is not None and names:
            link.queue.add_gossip(CHANNEL, frozenset(names))
            self._wake(link)

    def _schedule(self, neighbour: PeerName, names: Iterable[PeerName], now: Instant) -> None:
        """Add the descriptions of these peers to ``_pending``, and set the timer if it is not running."""
        self._pending.setdefault(neighbour, set()).update(names)
        if self._send_at == math.inf:
            within_byte_rate_at = self._budget.ready_at(now.mono, 0)
            allowed_at = max(self._sent_at + self._interval, within_byte_rate_at)
            latest = now.mono + MAX_DELAY_SECONDS
            self._send_at = max(now.mono + FIRST_DELAY_SECONDS, min(allowed_at, latest))

    def _schedule_for_all(self, news: frozenset[PeerName], sender: PeerName | None, now: Instant) -> None:
        """Schedule these descriptions for all neighbours that depend on us for changes from ``sender``."""
        for neighbour in self._fanout.targets(sender):
            self._schedule(neighbour, news, now)

    def _forward_failure(self, name: PeerName, sender: Link, now: Instant) -> None:
        """Send a description that reports a failed link to all tulle neighbours without a link to the sender.

        ``Fanout`` may leave some of these neighbours to other peers, but the same failure may have cut those
        peers off.
        """
        for neighbour in self._links.natives() - self._fanout.neighbours_of(sender.peer) - {sender.peer}:
            self._schedule(neighbour, (name,), now)

    def _send_newer(
        self, sender: Link, outdated: Iterable[PeerName], received: Iterable[PeerSummary], now: Instant
    ) -> None:
        """Reply with our newer descriptions to a neighbour that has sent outdated ones.

        Two kinds of descriptions are left out, because they reach the neighbour anyway: recent ones, which
        are still in flight, and those of its own neighbours. But a description is always sent if the
        neighbour's copy has another UID. The neighbour then mistakes an earlier run of that peer for the
        current run, or has sent a request (UID 0).
        """
        if sender.peer is None or not sender.is_up:
            return
        uids = {peer.name: peer.uid for peer in received}
        ours = self._topology.peers
        other_uid = [name for name in outdated if uids[name] != ours[name].uid]
        cutoff = now.mono - IN_FLIGHT_SECONDS
        stable = [name for name in outdated if not self._sources.is_newer_than(name, cutoff)]
        self._schedule(sender.peer, self._fanout.not_neighbours_of(sender.peer, stable).union(other_uid), now)

    def _resend(self, sender: PeerName, lost: Iterable[PeerName], now: Instant) -> None:
        """``sender`` has lost its connections to the peers in ``lost``, and may not have forwarded changes to
        them.

        Those that are our neighbours get the descriptions that we have recently received from ``sender``.
        """
        neighbours = self._links.up.keys() & lost
        if neighbours and (names := self._sources.received_from(sender, now.mono - RECENT_SECONDS)):
            for neighbour in neighbours:
                self._schedule(neighbour, names, now)

    def _update_receipts(self, sender: Link, received: Iterable[PeerSummary], now: Instant) -> None:
        """Record which of our current descriptions the sender has, from the descriptions that it has sent.

        This can also withdraw a receipt, because the sender may have removed a peer since we sent its
        description.
        """
        known, cutoff = self._topology.peers, now.mono - IN_FLIGHT_SECONDS
        same: list[PeerName] = []
        for theirs in received:
            if (ours := known.get(theirs.name)) is None:
                continue
            if (theirs.version, theirs.uid) == (ours.version, ours.uid):
                same.append(ours.name)
                continue
            # If ours is only a recent version from the same run, it may still be on its way to the sender.
            may_be_in_flight = ours.uid == theirs.uid and self._sources.is_newer_than(ours.name, cutoff)
            if not may_be_in_flight:
                self._receipts.remove(sender.peer, ours.name)
        self._receipts.add(sender.peer, same)


def _split(peers: list[PeerSummary]) -> list[list[PeerSummary]]:
    """Split into messages that are far below the size limit."""
    parts: list[list[PeerSummary]] = []
    room = 0
    for peer in peers:
        size = len(peer.connections) + 4  # the peer's own fields count like four connections
        if size > room or not parts:
            parts.append([])
            room = _CONNECTIONS_PER_PAYLOAD
        parts[-1].append(peer)
        room -= size
    return parts
