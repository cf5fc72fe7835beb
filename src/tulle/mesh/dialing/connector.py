"""Decides which addresses to connect to, and when.

These are the targets that an operator configured and, with discovery, the addresses of known peers without a
link. Each has a ``DialTarget`` with its own retry interval. In a large cluster, ``link_plan`` selects among
both kinds: all hosts are usually configured with the same few targets, or with all hosts.

A host may be reached at several addresses (``configured_targets``). While the preferred address is
unreachable, another address is used. Each connection tells the other end how much its address is preferred,
so that both keep the same connection.

Both ends usually notice a missing link at the same moment. So that only one connects, the end with the higher
peer ID waits first. The rate of dials is limited, so that many hosts that start together do not exceed each
other's limit on new connections.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from itertools import chain
from random import Random

from tulle.instant import Instant
from tulle.mesh.config import MeshConfig
from tulle.mesh.dialing.configured_targets import BOTH_FAMILIES, ConfiguredTarget, ConfiguredTargets
from tulle.mesh.dialing.discovery import Discovery, accepts_connections
from tulle.mesh.dialing.known_peers import MAX_KNOWN_PEERS, KnownPeers
from tulle.mesh.dialing.link_plan import LinkPlan, Need
from tulle.mesh.dialing.target import DialTarget
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.mesh_events import Address, Dial, KnownPeersChanged, MeshEvent, Resolve, TopologyChanged
from tulle.mesh.peer_addresses import format_address, is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket
from tulle.mesh.topology.topology import Topology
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
LOST_PEER_DELAY_SECONDS = 10.0
"""Additional delay for a peer that is not in the topology: hosts that are configured to connect to it go
first.
"""
RESOLVE_SECONDS = 30.0
"""How often a host name is resolved again while there is no link to it."""

_REFRESH_SECONDS = 0.05
_REFRESH_SECONDS_PER_CONNECTION = 1e-5
"""Discovery reads all connections in the topology, so it runs less often the more there are."""

_DIRECT_PATH_DELAY_SECONDS = 240.0
"""Additional retry interval for peers that container frames already reach directly."""

_LOOPBACK = frozenset(("127.0.0.1", "::1"))

_DIAL_BURST = 10
_DIALS_PER_SECOND = 20
_FALLBACK_INTERVAL = 2.0
"""Seconds between fallback dials, to all hosts together."""


class Connector:
    """Starts dials, processes their results, and reports the state of each target."""

    def __init__(
        self,
        config: MeshConfig,
        rng: Random,
        topology: Topology,
        links: LinkTable,
        emit: Callable[[MeshEvent], None],
    ) -> None:
        self._config = config
        self._rng = rng
        self._topology = topology
        self._links = links
        self._emit = emit
        self.plan = LinkPlan(config, topology, links)
        self._discovery = Discovery(topology, config.port)
        self.extra_delay = 0.0
        """Further seconds before each fallback dial, and for the other end to dial, during overload."""
        self._planned = self.plan.planned()
        self._configured_peers: Set[PeerName | None] = frozenset()
        self._fallback_at = math.inf
        """When the next fallback dial is allowed; infinite while none is needed."""
        self._configured = ConfiguredTargets(config.port)
        self._discovered: dict[PeerName, Address] = {}
        self._announced: dict[PeerName, tuple[Address, ...]] = {}
        """Includes former neighbours, which are also dialled at these addresses."""
        self._reachable_directly: frozenset[PeerName] = frozenset()
        self._searched: frozenset[Address] = frozenset()
        self._known_peers = KnownPeers(config.known_peers)
        self._dial_targets: dict[Address, DialTarget] = {}
        self._left: set[PeerName] = set()
        """Former neighbours that have left the cluster."""
        self._last_errors: dict[PeerName, tuple[str, DialFailure]] = {}
        """Why the last inbound connection of each known peer ended, shown as the reason of the dials that
        follow.
        """
        self._refresh_at = math.inf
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
            self._known_peers.forget(addresses, ())
            self.plan.end_search(addresses)
        self._refresh(now)

    def forget_peer(self, peer: PeerName) -> None:
        """This peer was removed from the cluster."""
        self._known_peers.forget((), (peer,))
        self.plan.forget(peer)
        self._refresh_at = self._tick_at = -math.inf

    def peer_left(self, peer: PeerName) -> None:
        """This peer has left the cluster."""
        self._left.add(peer)
        self.forget_peer(peer)

    def link_retired(self, peer: PeerName) -> None:
        """The link to this peer was closed because it was idle, so a restarted daemon need not restore it."""
        self._known_peers.forget((), (peer,))

    def last_address(self, peer: PeerName) -> Address | None:
        """The address of this peer when there last was a link to it."""
        return self._known_peers.addresses.get(peer)

    def expects(self, ip: str) -> bool:
        """Whether the host at this IP address may connect again: it was not removed, and its last handshake
        did not fail.
        """
        if any(
            dial_target.address[0] == ip and (dial_target.handshake_error or dial_target.gave_up)
            for dial_target in self._dial_targets.values()
        ):
            return False
        known = self._known_peers.addresses
        named = self._configured.addresses()
        return len(known) >= MAX_KNOWN_PEERS or any(at[0] == ip for at in (*known.values(), *named))

    def knows(self, ip: str) -> bool:
        """Whether this is the address of a target, of a peer in the topology, or of a former neighbour."""
        addresses = chain(
            self._dial_targets, self._known_peers.addresses.values(), self.plan.last_addresses.values()
        )
        return any(known == ip for known, _ in addresses)

    def host_addresses(self) -> frozenset[str]:
        """The IP addresses of linked peers, of peers in the topology, and of targets."""
        linked = [link.remote for link in self._links.up.values()]
        heard_of = self._discovery.addresses(self._links.up)
        announced = chain.from_iterable(self._announced.values())
        known = (*self._dial_targets, *self._known_peers.addresses.values())
        return frozenset(ip for ip, _ in (*linked, *heard_of, *announced, *known))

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
        if self._discovered.get(peer) == address:
            return
        if address is None:
            del self._discovered[peer]
        else:
            self._discovered[peer] = address
            self._retry_now(address, now)
        self.refresh_soon(now)

    def set_announced(self, announced: Mapping[PeerName, tuple[Address, ...]], now: Instant) -> None:
        """Set the addresses that the peers in the topology have announced."""
        neighbours = self._known_peers.addresses
        former = {peer: addresses for peer, addresses in self._announced.items() if peer in neighbours}
        self._announced = former | dict(announced)
        self.refresh_soon(now)

    def connected(self, link: Link, now: Instant) -> None:
        """Store the address of a peer with a new link. For an inbound one, the port is the last known or our
        own.
        """
        peer = link.peer
        if peer is None:
            return
        known = self._known_peers.addresses.get(peer)
        if link.outbound:
            address = link.remote
        elif known is not None and known[0] == link.remote[0]:
            address = known
        else:
            address = (link.remote[0], self._config.port)
        self._left.discard(peer)
        self._known_peers.connected(peer, address, now.mono)
        self._tick_at = min(self._tick_at, self._known_peers.next_deadline())

    def lost_inbound(self, peer: PeerName, reason: str, failure: DialFailure) -> None:
        """The inbound connection from this peer has closed."""
        known = self._known_peers.addresses
        self._last_errors = {name: why for name, why in self._last_errors.items() if name in known} | {
            peer: (reason, failure)
        }
        for target in self._dial_targets.values():
            if target.peer == peer and not target.busy:
                target.error, target.failure = reason, failure

    def expects_at(self, peer: PeerName, address: Address) -> bool:
        """Whether this peer may be at this address although it is not in the topology."""
        if self.plan.lost_addresses().get(address) == peer:
            return True
        return self._known_peers.expects_at(peer, address) or address in self._announced.get(peer, ())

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
        outside = {is_ipv6(ip) for ip in ips - _LOOPBACK - inside}
        self._configured.own_families = outside or BOTH_FAMILIES
        for target in self._dial_targets.values():
            if target.link is not None and target.link.stale:
                target.release()
            self._retry_now(target.address, now)
        self._refresh(now)

    # -- dials -------------------------------------------------------------------------------------------

    def dial_target(self, address: Address) -> DialTarget | None:
        """The state of the connection attempts to this address."""
        return self._dial_targets.get(address)

    def is_overtaken(self, address: Address, now: Instant) -> bool:
        """Whether this new connection is redundant because a connection to the same host over the other IP
        version was faster. If the faster connection fails, this address is tried again."""
        target = self._dial_targets.get(address)
        if (
            target is None
            or self._is_better(target.address, target.peer)
            or not any(
                (link := self._dial_targets[other].link) and not link.stale
                for other in self._same_host(address)
            )
        ):
            return False
        target.superseded(self._rng, now.mono)
        self.refresh_soon(now)
        return True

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
        alive = (DialFailure.CLOSED, DialFailure.REJECTED)
        return any(
            dial_target.peer == peer and dial_target.failure in alive
            for dial_target in self._dial_targets.values()
        )

    def dial_failed(self, address: Address, reason: str, now: Instant, failure: DialFailure) -> None:
        """Process a failed dial."""
        target = self._dial_targets.get(address)
        if target is not None and target.busy:
            target.failed(reason, self._rng, now.mono, failure)
            if failure is DialFailure.CLOSED and target.expected_peer is not None:
                self._known_peers.refused(target.expected_peer, now.mono)
                self.plan.end_search((address,))
            if target.expected_peer in self._reachable_directly:
                target.due += _DIRECT_PATH_DELAY_SECONDS
            self.refresh_soon(now)

    def topology_changed(self, now: Instant) -> None:
        if not self.plan.is_fulfilled:
            self.refresh_soon(now)

    def refresh_soon(self, now: Instant) -> None:
        """Peers or links changed: update the list of targets after a short delay."""
        pause = max(_REFRESH_SECONDS, _REFRESH_SECONDS_PER_CONNECTION * self._topology.size)
        self._refresh_at = min(self._refresh_at, now.mono + pause)
        self._tick_at = min(self._tick_at, self._refresh_at)

    # -- time --------------------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        """When ``tick`` must be called next."""
        return self._tick_at

    def tick(self, now: Instant) -> None:
        """Start everything that is due."""
        if now.mono < self._tick_at:
            return
        if now.mono >= self._refresh_at:
            self._refresh(now)
        if self._known_peers.save_is_due(now.mono):
            self._emit(KnownPeersChanged(dict(self._known_peers.addresses)))
        self._resolve(now)
        self._expire(now)
        self._dial(now)
        self._schedule(now)

    def _refresh(self, now: Instant) -> None:
        self._refresh_at = math.inf
        known = self._discover(now) if self._config.discovery else {}
        peer_by_address = {at: peer for at, peer in known.items() if self._need(peer) is not Need.NONE}
        named = dict.fromkeys(self._configured.addresses())
        for address in self._dial_targets.keys() - peer_by_address.keys() - named.keys():
            if not self._dial_targets[address].busy:
                del self._dial_targets[address]
        for address in sorted({**named, **peer_by_address}, key=lambda address: is_ipv6(address[0])):
            if address not in self._dial_targets:
                name = None if address in named else peer_by_address[address]
                delay = 0.0 if name is None else self._dial_delay(name)
                target = self._dial_targets[address] = DialTarget(address, now.mono + delay, name)
                if name in self._last_errors:
                    target.error, target.failure = self._last_errors[name]
                if is_ipv6(address[0]) and self._same_host(address):
                    target.due += IPV4_HEAD_START_SECONDS
        if self.plan.is_partial:
            for address in named.keys() & known.keys():
                if self._dial_targets[address].peer not in self._topology.peers:
                    self._dial_targets[address].peer = known[address]
            self._configured_peers = {self._dial_targets[address].peer for address in named}
        if not any(self._need(target.peer) is Need.FALLBACK for target in self._dial_targets.values()):
            self._fallback_at = math.inf
        elif self._fallback_at == math.inf:  # the planned links go first, and usually suffice
            self._fallback_at = now.mono + LOST_PEER_DELAY_SECONDS * (1 + self._rng.random())
        self._tick_at = now.mono

    def _discover(self, now: Instant) -> dict[Address, PeerName]:
        """Update the plan, and return all usable addresses of the peers without a link."""
        linked = self._links.not_stale
        found = self._discovery.addresses(linked)
        self.plan.update(found, now.mono)
        if (planned := self.plan.planned()) != self._planned:
            self._planned = planned
            self._emit(TopologyChanged())  # direct paths follow the plan, too
        if self.plan.is_learning(now.mono):
            self._refresh_at = now.mono + DIAL_DELAY_SECONDS
            found = {at: peer for at, peer in found.items() if at in self._dial_targets}
        found |= {at: peer for peer, at in self._discovered.items() if peer not in linked}
        if self.plan.is_partial:
            self._known_peers.end_restoring(self._topology.peers, now.mono)
        searched = self._known_peers.to_search(self._is_present, now.mono)
        missed = self.plan.lost_addresses() | {at: peer for peer, at in searched.items()}
        missed |= {at: peer for peer in searched for at in self._announced.get(peer, ())}
        self._reset_backoff(self._searched - missed.keys())
        self._searched = frozenset(missed)
        # A host that replaces a lost host may have its address.
        found = missed | found if self.plan.is_partial else found | missed
        unlinked = self._topology.peers.keys() - linked
        found |= {at: peer for peer in unlinked & self._announced.keys() for at in self._announced[peer]}
        return {at: peer for at, peer in found.items() if is_ipv6(at[0]) in self._configured.own_families}

    def _need(self, peer: PeerName | None) -> Need:
        """The links of the last run are restored, because the kernel may be using them."""
        if peer in self._links.up and self.extra_delay:
            return Need.NONE  # a silent link is probably only slow
        if peer is None or peer in self._links.up or self._known_peers.is_from_last_run(peer):
            return Need.LINK
        need = self.plan.need(peer)
        # Such a link may be the spare between two sites.
        is_spare = need is Need.NONE and peer in self._configured_peers and peer in self.plan.off_rings
        return Need.FALLBACK if is_spare else need

    def _reset_backoff(self, addresses: Iterable[Address]) -> None:
        """These peers are in the topology again: ignore earlier failures."""
        for address in addresses:
            target = self._dial_targets.get(address)
            if target is not None and target.busy:
                target.reset_backoff()
            elif target is not None:
                del self._dial_targets[address]

    def _dial_delay(self, peer: PeerName) -> float:
        """How long to wait for a discovered peer to connect to us first."""
        if self._known_peers.is_from_last_run(peer):
            return 0.0
        delay = self._delay_for_higher_name() if peer < self._config.name else 0.0
        near = peer in self._discovered or self._is_present(peer)
        return delay if near else delay + LOST_PEER_DELAY_SECONDS

    def _delay_for_higher_name(self) -> float:
        if self.plan.is_partial:
            return DIAL_DELAY_SECONDS + self.extra_delay
        of_all = DIAL_DELAY_SECONDS_PER_PEER * len(self._topology.peers)
        return min(DIAL_DELAY_SECONDS + of_all, MAX_DIAL_DELAY_SECONDS)

    def _is_present(self, peer: PeerName) -> bool:
        return peer in self._links.not_stale or peer in self._topology.peers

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
        due = [target for target in self._waiting_targets() if self._due(target) <= now.mono]
        self._rng.shuffle(due)
        planned = [target for target in due if self._need(target.peer) is Need.LINK]
        if fallbacks := [target for target in due if self._need(target.peer) is Need.FALLBACK]:
            planned.append(min(fallbacks, key=self._fallback_order))
            self._fallback_at = now.mono + _FALLBACK_INTERVAL
        for target in planned[: self._free_slots()]:
            if not self._dial_limit.take(now.mono):
                break
            target.dial(now.mono)
            self._emit(Dial(target.address))

    def _fallback_order(self, target: DialTarget) -> tuple[bool, float]:
        """All targets take turns, but the first attempts go to the most promising."""
        is_promising = target.peer in self._configured_peers or accepts_connections(
            self._topology, target.peer
        )
        return not is_promising or target.error is not None, target.due

    def _due(self, target: DialTarget) -> float:
        return (
            target.due
            if self._need(target.peer) is Need.LINK
            else max(target.due, self._fallback_at + self.extra_delay)
        )

    def _schedule(self, now: Instant) -> None:
        self._refresh_at = min(self._refresh_at, self._known_peers.next_expiry(now.mono))
        moments = [self._refresh_at, self._known_peers.next_deadline()]
        moments += [configured.resolve_at for configured in self._configured]
        moments += [target.deadline for target in self._dial_targets.values() if target.deadline is not None]
        waiting = self._waiting_targets() if self._free_slots() > 0 else []
        if waiting:
            allowed_at = self._dial_limit.ready_at(now.mono)
            moments.append(max(allowed_at, min(map(self._due, waiting))))
        self._tick_at = min(moments)

    def _free_slots(self) -> int:
        """How many more dials the connection limit allows."""
        in_progress = sum(target.busy and target.link is None for target in self._dial_targets.values())
        return max(0, self._config.conn_limit - len(self._links.up) - in_progress)

    def _waiting_targets(self) -> list[DialTarget]:
        """Targets that are to be dialled when they are due."""
        reached = self._reached_by_inbound().keys() | self._spare_addresses()
        connected = self._links.not_stale
        return [
            target
            for target in self._dial_targets.values()
            if not (target.busy or target.gave_up or self._is_out_of_reach(target.address))
            and (target.peer not in connected or self._is_better(target.address, target.peer))
            and target.address not in reached
            and self._need(target.peer) is not Need.NONE
        ]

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
        linked_peers = self._announced.keys() & self._links.not_stale if self._announced else ()
        spare = {
            at
            for peer in linked_peers
            for at in self._announced[peer]
            if self._link_at(at) is None and not self._is_better(at, peer)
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
            if address not in shown and self._link_at(address) is None:
                views.append(self._view(target, None))
        return views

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
        is_idle = target.peer in self._topology.peers and self._need(target.peer) is not Need.LINK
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
