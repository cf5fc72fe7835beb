"""Decides which addresses to connect to, and when.

These are the targets that an operator configured and, with discovery, those in the ``address_book``. Each has
a ``DialTarget`` with its own retry interval. ``link_plan`` selects among both kinds, since all hosts are
usually configured with the same few targets, or with all hosts. ``search`` paces the dials beyond the plan.

A host may be reached at several addresses (``configured_targets``). While the preferred address is
unreachable, another address is used. Each connection tells the other end how much its address is preferred,
so that both keep the same connection.

Both ends usually notice a missing link at the same moment. So that only one connects, the end with the higher
peer ID waits first. The rate of dials is limited, so that many hosts that start together do not exceed each
other's limit on new connections.
"""

import math
from collections.abc import Callable, Mapping, Sequence, Set
from itertools import chain, islice
from random import Random

from tulle.instant import Instant
from tulle.mesh.config import MeshConfig
from tulle.mesh.dialing.address_book import AddressBook
from tulle.mesh.dialing.configured_targets import BOTH_FAMILIES, ConfiguredTarget, ConfiguredTargets
from tulle.mesh.dialing.discovery import Discovery
from tulle.mesh.dialing.link_plan import LinkPlan, Need
from tulle.mesh.dialing.search import Search
from tulle.mesh.dialing.sites import outside_ip
from tulle.mesh.dialing.target import DialTarget
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.load import Load
from tulle.mesh.mesh_events import Address, Dial, HostAddresses, MeshEvent, Resolve, TopologyChanged
from tulle.mesh.peer_addresses import format_address, is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import MAX_PEERS, Topology
from tulle.mesh.views import DialFailure, TargetState, TargetView

DIAL_DELAY_SECONDS = 1.0
DIAL_DELAY_SECONDS_PER_PEER = 0.05
MAX_DIAL_DELAY_SECONDS = 5.0
"""How long the end with the higher peer ID waits for the other end to connect. The delay grows with the
number of peers, since dials are rate-limited."""
IPV4_HEAD_START_SECONDS = 0.05
"""If a host has addresses of both families, IPv6 is used only if it is faster by this time: its packets have
larger headers, and fewer networks let them through.
"""
RESOLVE_SECONDS = 30.0
"""How often a host name is resolved again while there is no link to it."""

_REFRESH_SECONDS = 0.05
_REFRESH_SECONDS_PER_CONNECTION = 1e-5
"""A refresh takes longer in a larger topology, so it runs less often there."""

_DIRECT_PATH_DELAY_SECONDS = 240.0
"""Additional retry interval for peers that container frames already reach directly."""

_LOOPBACK = frozenset(("127.0.0.1", "::1"))

MAX_DISCOVERED_TARGETS = 2 * MAX_PEERS
"""Limits how many addresses other peers can make us dial."""

_DIAL_BURST = 10
_DIALS_PER_SECOND = 20


class Connector:
    """Starts dials, processes their results, and reports the state of each target."""

    def __init__(
        self,
        config: MeshConfig,
        rng: Random,
        topology: Topology,
        routes: Routes,
        links: LinkTable,
        load: Load,
        emit: Callable[[MeshEvent], None],
    ) -> None:
        self._config = config
        self._rng = rng
        self._topology = topology
        self._links = links
        self._emit = emit
        self.book = AddressBook(config, topology)
        self.plan = LinkPlan(config, topology, routes, links, self.book)
        self._discovery = Discovery(topology, self.book, config.port)
        self._search = Search(links, load, rng)
        self._load = load
        self._planned = self.plan.planned()
        self._configured_peers: Set[PeerName | None] = frozenset()
        self._configured = ConfiguredTargets(config.port)
        self._reachable_directly: frozenset[PeerName] = frozenset()
        self._absent: Set[PeerName] = frozenset()
        """The hosts that the topology lacked at the last refresh."""
        self._dial_targets: dict[Address, DialTarget] = {}
        self._left: set[PeerName] = set()
        """Former neighbours that have left the cluster, while a target or the topology refers to them."""
        self._last_errors: dict[PeerName, tuple[str, DialFailure]] = {}
        """Why the last inbound connection of each known peer ended, shown as the reason of the dials that
        follow.
        """
        self._refresh_at = math.inf
        self._check_plan_at = math.inf
        self._dial_limit = TokenBucket(_DIAL_BURST, _DIALS_PER_SECOND)
        self._tick_at = math.inf

    # -- configuration -----------------------------------------------------------------------------------

    def connect(self, texts: Sequence[str], replace: bool, now: Instant) -> None:
        """Add targets, or replace all existing ones. They are preferred to all others, in the given order. If
        a target is invalid, raises UserError and changes nothing."""
        in_use = [link.preference for link in self._links.up.values()]
        for address in self._configured.add(texts, replace, in_use, now.mono):
            self._retry_now(address, now)
        self._refresh(now)

    def forget(self, texts: Sequence[str], now: Instant) -> None:
        """Stop connecting to these targets. Open connections stay."""
        for addresses in map(self._configured.remove, texts):
            for peer in self.book.hosts_at(addresses):
                self.book.remove(peer)
        self._refresh(now)

    def forget_peer(self, peer: PeerName) -> None:
        """This peer was removed from the cluster."""
        self.book.remove(peer)
        self.plan.forget(peer)
        self._refresh_at = self._tick_at = -math.inf

    def peer_left(self, peer: PeerName) -> None:
        """This peer has left the cluster."""
        self._left.add(peer)
        self.forget_peer(peer)

    def expects(self, ip: str) -> bool:
        """Whether the host at this IP address may connect again: it was not removed, and its last handshake
        did not fail.
        """
        if any(
            dial_target.address[0] == ip and (dial_target.handshake_error or dial_target.gave_up)
            for dial_target in self._dial_targets.values()
        ):
            return False
        return any(at[0] == ip for at in chain(self.book.last_links.values(), self._configured.addresses()))

    def host_addresses(self) -> frozenset[str]:
        """The IP addresses of linked peers, of the hosts in the address book, and of targets."""
        linked = [link.remote for link in self._links.up.values()]
        return self.book.ips() | {ip for ip, _ in (*linked, *self._dial_targets)}

    def targets(self) -> list[str]:
        """The configured targets, in order."""
        return [configured.target.text for configured in self._configured]

    def resolved(self, host: str, ips: Sequence[str], now: Instant) -> None:
        """Process the result of a DNS lookup; ``ips`` is empty if it failed."""
        self._configured.resolved(host, ips)
        self._refresh(now)

    # -- discovered addresses ----------------------------------------------------------------------------

    def set_discovered_address(self, peer: PeerName, address: Address | None, now: Instant) -> None:
        """Container traffic found this peer at this address, so it may be possible to dial it. None: no
        longer there.
        """
        if self.book.direct_paths.get(peer) == address:
            return
        if address is None:
            del self.book.direct_paths[peer]
        else:
            self.book.direct_paths[peer] = address
            self._retry_now(address, now)
        self.refresh_soon(now)

    def set_announced(self, announcements: Mapping[PeerName, HostAddresses], now: Instant) -> None:
        """Set the addresses that the peers in the topology have announced."""
        moved = {peer for peer, entry in announcements.items() if self.book.note_announced(peer, entry)}
        for target in self._dial_targets.values():
            if target.peer in moved and target.expected_peer is not None and not target.busy:
                target.peer = target.expected_peer  # which may have that address now
        self.refresh_soon(now)

    def connected(self, link: Link, now: Instant) -> None:
        """There is a new link."""
        assert link.peer is not None
        self._left.discard(link.peer)
        self.plan.restoring.discard(link.peer)
        self.book.note_link(link.peer, link.remote, link.outbound)
        self.refresh_soon(now)

    def lost_inbound(self, peer: PeerName, reason: str, failure: DialFailure) -> None:
        """The inbound connection from this peer has closed."""
        known = self.book.last_links
        self._last_errors = {name: why for name, why in self._last_errors.items() if name in known} | {
            peer: (reason, failure)
        }
        for target in self._dial_targets.values():
            if target.peer == peer and not target.busy:
                target.error, target.failure = reason, failure

    def is_known(self, peer: PeerName) -> bool:
        """Whether this peer belongs to the cluster, even if it is lost."""
        return peer in self._topology.peers or peer in self.book.entries

    def set_directly_reachable(self, peers: Set[PeerName], now: Instant) -> None:
        """Container frames reach these peers without a link, so dialling them is less urgent."""
        lost = self._reachable_directly - peers
        self._reachable_directly = frozenset(peers)
        for target in list(self._dial_targets.values()):
            if target.expected_peer in lost:
                self._retry_now(target.address, now)
        if lost:
            self.refresh_soon(now)

    def local_ips_changed(self, ips: Set[str], inside: Set[str], now: Instant) -> None:
        """Our IP addresses changed: retry failed targets and replace stale links. ``inside``: the local
        addresses with no other host behind them."""
        self._search.own_ips = ips - _LOOPBACK - inside
        self._configured.own_families = set(map(is_ipv6, self._search.own_ips)) or BOTH_FAMILIES
        for target in self._dial_targets.values():
            if target.link is not None and target.link.stale:
                target.release()
            self._retry_now(target.address, now)
        self._refresh(now)

    # -- dials -------------------------------------------------------------------------------------------

    def dial_target(self, address: Address) -> DialTarget | None:
        """The state of the connection attempts to this address."""
        return self._dial_targets.get(address)

    def is_redundant(self, address: Address, now: Instant) -> bool:
        """Whether to close this new connection before its handshake. If needed, it is tried again.

        All pending dials of a sweep succeed together when an outage ends, and a few of them suffice.
        """
        target = self._dial_targets.get(address)
        if target is None:
            return False
        need = self._need(target)
        if need is Need.SEARCH and now.mono < self._search.paused_until():
            target.last_attempt = -math.inf
        elif need is not Need.NONE and not self._is_overtaken(target):
            return False
        target.superseded(self._rng, now.mono)
        self.refresh_soon(now)
        return True

    def _is_overtaken(self, target: DialTarget) -> bool:
        """Whether a connection to the same host over the other IP version was faster."""
        links = (self._dial_targets[other].link for other in self._same_host(target.address))
        return not self._is_better(target.address, target.peer) and any(
            link is not None and not link.stale for link in links
        )

    def _same_host(self, address: Address) -> list[Address]:
        """The addresses of the other family at which the same host is dialled."""
        peer = self.expected_peer(address)
        alternatives = [
            at
            for at, dial_target in self._dial_targets.items()
            if peer is not None and dial_target.peer == peer
        ]
        for configured in self._configured:
            if configured.hosts == 1 and address in (named := self._configured.addresses_of(configured)):
                alternatives += [at for at in named if at in self._dial_targets]
        return [at for at in alternatives if is_ipv6(at[0]) != is_ipv6(address[0])]

    def preference(self, address: Address) -> int:
        """How much this address is preferred to others of the same host."""
        return self._configured.preference(address)

    def _is_better(self, address: Address, peer: PeerName | None) -> bool:
        """Whether a user prefers this address of a connected peer to the address of its current link."""
        link = None if peer is None else self._links.up.get(peer)
        if link is None or link.hello is None or link.hello.preference is None:
            return False
        better = self.is_configured(address) and self.preference(address) > link.preference
        return better and link.remote[0] != address[0]

    def is_configured(self, address: Address) -> bool:
        """Whether the operator configured this address, so that any peer is accepted there."""
        return address in self._configured.addresses()

    def expected_peer(self, address: Address) -> PeerName | None:
        """The peer that we look for at a discovered address; None if any peer is accepted."""
        target = self._dial_targets.get(address)
        return None if target is None or self.is_configured(address) else target.expected_peer

    def host_responds(self, peer: PeerName) -> bool:
        """Whether a peer without a link responded to the last attempt, which shows that its host is up."""
        alive = (DialFailure.CLOSED, DialFailure.REJECTED, DialFailure.HUNG)
        return any(
            dial_target.peer == peer and dial_target.failure in alive and self._is_reported(dial_target)
            for dial_target in self._dial_targets.values()
        )

    def hung_daemons(self) -> set[PeerName]:
        hung = (target for target in self._dial_targets.values() if target.failure is DialFailure.HUNG)
        return {target.peer for target in hung if target.peer is not None and self._is_reported(target)}

    def dial_failed(self, address: Address, reason: str, now: Instant, failure: DialFailure) -> None:
        """Process a failed dial."""
        target = self._dial_targets.get(address)
        if target is not None and target.busy:
            target.failed(reason, self._rng, now.mono, failure)
            if target.expected_peer in self._reachable_directly:
                target.due += _DIRECT_PATH_DELAY_SECONDS
            self.refresh_soon(now)

    def topology_changed(self, now: Instant) -> None:
        """Update the list of targets after a short delay, unless only distant links have changed."""
        self._check_plan_at = min(self._check_plan_at, now.mono + self._refresh_delay)
        self._tick_at = min(self._tick_at, self._check_plan_at)

    def refresh_soon(self, now: Instant) -> None:
        """Peers or links changed: update the list of targets after a short delay."""
        self._refresh_at = min(self._refresh_at, now.mono + self._refresh_delay)
        self._tick_at = min(self._tick_at, self._refresh_at)

    @property
    def _refresh_delay(self) -> float:
        return max(_REFRESH_SECONDS, _REFRESH_SECONDS_PER_CONNECTION * self._topology.size)

    # -- time --------------------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        """When ``tick`` must be called next."""
        return self._tick_at

    def tick(self, now: Instant) -> None:
        """Start everything that is due."""
        if now.mono < self._tick_at:
            return
        if now.mono >= self._check_plan_at:
            self._check_plan_at = math.inf
            if not self.plan.is_fulfilled:
                self._refresh_at = now.mono
        if now.mono >= self._refresh_at:
            self._refresh(now)
        for event in self.book.collect(now.mono):
            self._emit(event)
        self._resolve(now)
        self._expire(now)
        self._dial(now)
        self._schedule(now)

    def _refresh(self, now: Instant) -> None:
        self._refresh_at = self._check_plan_at = math.inf
        self._discovery.update()
        self.book.follow_topology(now.mono)
        wanted: dict[Address, PeerName | None] = dict.fromkeys(self._configured.addresses())
        if self._config.discovery:
            self._update_plan(now)
            wanted = {**self._discovered_targets(now), **wanted}
        self._reconcile_targets(wanted, now)
        if self.plan.is_partial:
            self._identify_configured_targets()
        self._left &= {target.peer for target in self._dial_targets.values()} | self._topology.peers.keys()
        needs_fallbacks = Need.FALLBACK in map(self._need, self._dial_targets.values())
        self._search.is_behind_nat = bool(self._own_router())
        self._search.update(self.plan.lost, self.plan.reached, needs_fallbacks, now.mono)
        self._tick_at = now.mono

    def _update_plan(self, now: Instant) -> None:
        self.plan.update(now.mono)
        if (planned := self.plan.planned()) != self._planned:
            self._planned = planned
            self._emit(TopologyChanged())  # direct paths follow the plan, too
        present = self._topology.peers.keys()
        self._reset_backoff(self._absent & present, now)
        self._absent = self.book.hosts() - present

    def _discovered_targets(self, now: Instant) -> dict[Address, PeerName]:
        """The usable addresses of the hosts to dial."""
        unlinked = self.book.hosts() - self._links.not_stale
        hosts = {host for host in unlinked if self._need_of_host(host) is not Need.NONE}
        if self.plan.is_learning(now.mono):
            self._refresh_at = now.mono + DIAL_DELAY_SECONDS
            hosts &= self._absent | {target.expected_peer for target in self._dial_targets.values()}
        # A host that replaces a lost host may have its address.
        owners = self.book.owners(hosts & self._absent) | self.book.owners(hosts - self._absent)
        families, own = self._configured.own_families, self.book.announced(self._config.name)
        usable = ((at, host) for at, host in owners.items() if is_ipv6(at[0]) in families and at not in own)
        return dict(islice(usable, MAX_DISCOVERED_TARGETS))

    def _reconcile_targets(self, wanted: Mapping[Address, PeerName | None], now: Instant) -> None:
        """``wanted`` has the peer to look for at each address, or None if any peer is accepted."""
        for address, target in list(self._dial_targets.items()):
            if target.busy:
                continue
            if address not in wanted or wanted[address] not in (None, target.expected_peer):
                del self._dial_targets[address]
        for address in sorted(wanted.keys() - self._dial_targets.keys(), key=lambda at: (is_ipv6(at[0]), at)):
            peer = wanted[address]
            target = self._dial_targets[address] = DialTarget(
                address, now.mono + self._dial_delay(peer), peer
            )
            if peer in self._last_errors:
                target.error, target.failure = self._last_errors[peer]
            if is_ipv6(address[0]) and self._same_host(address):
                target.due += IPV4_HEAD_START_SECONDS

    def _identify_configured_targets(self) -> None:
        """Look up who is at each configured address, so that only planned links are dialled."""
        present = self._topology.peers.keys()
        targets = [self._dial_targets[address] for address in self._configured.addresses()]
        if unidentified := [target for target in targets if target.peer not in present]:
            owners = self.book.owners(self._absent) | self.book.owners(present - {self._config.name})
            for target in unidentified:
                target.peer = owners.get(target.address, target.peer)
        self._configured_peers = {target.peer for target in targets}

    def _need(self, target: DialTarget) -> Need:
        if target.peer is None:
            return Need.LINK
        need = self._need_of_host(target.peer)
        if need in (Need.SEARCH, Need.FALLBACK) and self.plan.wants_link(target.peer):
            return Need.LINK if self.is_configured(target.address) else need
        return need

    def _need_of_host(self, peer: PeerName) -> Need:
        if peer in self._links.up and self._load.is_overloaded:
            return Need.NONE  # a silent link is probably only slow
        if peer in self._links.up or peer in self.plan.restoring:
            return Need.LINK
        need = self.plan.need(peer)
        # Such a link may be the spare between two sites.
        is_spare = need is Need.NONE and peer in self._configured_peers and peer in self.plan.off_rings
        return Need.FALLBACK if is_spare else need

    def _reset_backoff(self, returned: Set[PeerName], now: Instant) -> None:
        """These peers are in the topology again: ignore earlier failures."""
        for target in [target for target in self._dial_targets.values() if target.peer in returned]:
            if target.busy:
                target.reset_backoff()
            else:
                self._retry_now(target.address, now.later(self._dial_delay(target.expected_peer)))

    def _dial_delay(self, peer: PeerName | None) -> float:
        """How long to wait for a discovered peer to connect to us first."""
        if peer is None or peer in self.plan.restoring or peer > self._config.name:
            return 0.0
        neighbours = 0 if self.plan.is_partial else len(self._topology.peers)
        delay = min(DIAL_DELAY_SECONDS + DIAL_DELAY_SECONDS_PER_PEER * neighbours, MAX_DIAL_DELAY_SECONDS)
        return delay + self._load.extra_exchange_timeout

    def _resolve(self, now: Instant) -> None:
        for configured in self._configured:
            if now.mono >= configured.resolve_at:
                configured.resolve_at = now.mono + RESOLVE_SECONDS
                if not any(self._link_at(address) for address in self._configured.addresses_of(configured)):
                    self._emit(Resolve(configured.target.host))

    def _expire(self, now: Instant) -> None:
        for target in self._dial_targets.values():
            if target.deadline is not None and now.mono >= target.deadline:
                target.failed("no answer", self._rng, now.mono)

    def _dial(self, now: Instant) -> None:
        planned, searched = self._waiting_targets()
        due = [target for target in planned if target.due <= now.mono]
        self._rng.shuffle(due)
        chosen = [target for target in due[: self._free_slots()] if self._dial_limit.take(now.mono)]
        if searched:
            chosen += self._search.choose(searched, self.plan.near(), self._is_promising, now.mono)
        for target in chosen:
            target.dial(now.mono)
            self._emit(Dial(target.address))

    def _is_promising(self, target: DialTarget) -> bool:
        """Whether the address has accepted connections, and is not private to another site."""
        if target.expected_peer is None:
            return True
        entry = self.book.entries.get(target.expected_peer, HostAddresses())
        if target.address not in entry.dialled:
            return False
        return outside_ip(entry) in ("", self._own_router(), target.address[0])

    def _own_router(self) -> str:
        return outside_ip(self.book.entries.get(self._config.name, HostAddresses()))

    def _schedule(self, now: Instant) -> None:
        self._refresh_at = min(self._refresh_at, self.plan.next_deadline())
        moments = [self._refresh_at, self._check_plan_at, self.book.next_deadline()]
        moments += [configured.resolve_at for configured in self._configured]
        moments += [target.deadline for target in self._dial_targets.values() if target.deadline is not None]
        planned, searched = self._waiting_targets()
        if planned and self._free_slots():
            moments.append(max(self._dial_limit.ready_at(now.mono), min(target.due for target in planned)))
        if searched:
            moments.append(self._search.next_deadline(searched, now.mono))
        self._tick_at = min(moments)

    def _free_slots(self) -> int:
        """How many more planned dials the connection limit allows. Dials to lost hosts mostly fail."""
        dialling = [target for target in self._dial_targets.values() if target.busy and target.link is None]
        in_progress = sum(self._need(target) is Need.LINK for target in dialling)
        return max(0, self._config.conn_limit - len(self._links.up) - in_progress)

    def _waiting_targets(self) -> tuple[list[DialTarget], list[DialTarget]]:
        """The targets to dial when they are due: for planned links, and for the search."""
        if len(self._links.up) >= self._config.conn_limit:
            return [], []
        reached = self._reached_by_inbound().keys() | self._spare_addresses()
        connected = self._links.not_stale
        by_need: dict[Need, list[DialTarget]] = {need: [] for need in Need}
        for target in self._dial_targets.values():
            if (
                target.busy
                or target.gave_up
                or target.address in reached
                or self._is_out_of_reach(target.address)
            ):
                continue
            if target.peer not in connected or self._is_better(target.address, target.peer):
                by_need[self._need(target)].append(target)
        return by_need[Need.LINK], by_need[Need.SEARCH] + by_need[Need.FALLBACK]

    def _reached_by_inbound(self) -> dict[Address, Link]:
        """Targets without a configured port whose host has connected to us."""
        inbound = {ip: link for ip, link in self._links.inbound().items() if not link.stale}
        return {
            (ip, self._config.port): inbound[ip]
            for configured in self._configured
            if configured.target.port is None
            for ip in configured.ips
            if ip in inbound
        }

    def _spare_addresses(self) -> set[Address]:
        """Unused addresses of connected peers: announced addresses, unless a user prefers them, and the
        addresses of DNS names whose hosts are all connected."""
        multihomed = [peer for peer in self._links.not_stale if len(self.book.announced(peer)) > 1]
        spare = {
            at
            for peer in multihomed
            for at in self.book.announced(peer)
            if at in self._dial_targets
            and self._dial_targets[at].expected_peer in (None, peer)  # another site may use it too
            and self._link_at(at) is None
            and not self._is_better(at, peer)
        }
        for configured in self._configured:
            if configured.hosts < len(configured.ips):
                linked = {
                    at: link
                    for at in self._configured.addresses_of(configured)
                    if (link := self._link_at(at))
                }
                if len({link.peer for link in linked.values()}) >= configured.hosts:
                    spare |= set(self._configured.addresses_of(configured)) - linked.keys()
        return spare

    def _is_out_of_reach(self, address: Address) -> bool:
        """Whether this host lacks the IP version of this address. Other peers, if any, relay to that host."""
        return is_ipv6(address[0]) not in self._configured.own_families and bool(self._links.not_stale)

    def _retry_now(self, address: Address, now: Instant) -> None:
        """Forget earlier failures at this address."""
        target = self._dial_targets.get(address)
        if target is not None and not target.busy:
            self._dial_targets[address] = DialTarget(address, now.mono, target.expected_peer)
            self._dial_targets[address].peer = target.peer

    # -- views -------------------------------------------------------------------------------------------

    def views(self) -> list[TargetView]:
        """All configured targets, then the discovered addresses without a link."""
        shown: set[Address] = set()
        views: list[TargetView] = []
        spare = self._spare_addresses()
        for configured in self._configured:
            addresses = self._configured.addresses_of(configured)
            shown.update(addresses)
            views.extend(
                self._view(self._dial_targets[a], configured.target.text)
                for a in addresses
                if a in self._dial_targets and a not in spare
            )
            if not addresses:
                views.append(self._unresolved(configured))
        for address, target in self._dial_targets.items():
            if address not in shown and self._link_at(address) is None and self._is_reported(target):
                views.append(self._view(target, None))
        return views

    def _is_reported(self, target: DialTarget) -> bool:
        """Whether ``status`` shows this target. Most addresses of an endless search say nothing new."""
        peer = target.expected_peer
        if (
            peer is None
            or self.is_configured(target.address)
            or target.address == self.book.direct_paths.get(peer)
        ):
            return True
        if target.address != self.book.address_of(peer):
            return False
        if peer in self._topology.peers or peer in self.plan.restoring:
            return True
        return self.plan.was_recently_lost(peer) and target.failure is not DialFailure.CLOSED

    def _link_at(self, address: Address) -> Link | None:
        """The link to the peer at this address."""
        target = self._dial_targets.get(address)
        if target is None:
            return None
        if target.peer is not None and target.peer in self._links.up:
            return self._links.up[target.peer]
        inbound = self._reached_by_inbound().get(address)
        return inbound if inbound is not None and inbound.is_up else None

    def _view(self, target: DialTarget, text: str | None) -> TargetView:
        link = self._link_at(target.address)
        state = target.state(link)
        left = target.peer in self._left and target.peer not in self._topology.peers
        is_idle = target.peer in self._topology.peers and self._need(target) is not Need.LINK
        if link is None and (left or is_idle or self._is_out_of_reach(target.address)):
            state = TargetState.IGNORED
        waiting = state in (TargetState.WAITING, TargetState.FAILED)
        return TargetView(
            target=text if text is not None else format_address(target.address),
            address=target.address,
            configured=text is not None,
            state=state,
            reason=None if link else target.error,
            retry_at=target.due if waiting and not target.gave_up else None,
            never=target.gave_up,
            peer=link.peer if link else target.peer,
            failure=None if link else target.failure,
        )

    def _unresolved(self, configured: ConfiguredTarget) -> TargetView:
        state = TargetState.FAILED if configured.error else TargetState.CONNECTING
        retry_at = configured.resolve_at if configured.error else None
        return TargetView(configured.target.text, None, True, state, configured.error, retry_at, False, None)
