"""Owns the ``DialTarget`` of each address, and updates it when a dial or a connection starts or ends.

The ``connector`` reports these events, and the handshake records its own result in the target. The other
modules only read targets.

A target is ``busy`` while it has a dial or a connection, and is otherwise dialled when it is ``due``. Its
``peer`` is the host that is believed to be at the address. Its ``expected_peer`` is the host that is looked
for there, or None at a configured address, where any host is accepted.

These methods of a target end its dial or connection, and decide when it is due again:

    failed        after the backoff interval
    lost          the link was up: immediately if it was stable, otherwise after the backoff interval
    superseded    the connection was not needed: after a first, short backoff interval
    release       leaves ``due`` to the caller

An IPv6 target *yields* if it connects before IPv4 has had its head start: it closes the connection, and dials
again. While ``yielded_at`` is set, it does not yield a second time, because IPv4 may not work.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Set
from random import Random

from tulle.instant import Instant
from tulle.mesh.dialing.target import DialTarget
from tulle.mesh.links.connection import Link
from tulle.mesh.mesh_events import Address, Dial, MeshEvent, Planned
from tulle.mesh.outages import ABSENCE
from tulle.mesh.peername import PeerName
from tulle.mesh.views import DialFailure

IPV4_HEAD_START_SECONDS = 0.05
"""If a host has addresses of both IP versions, IPv6 is used only if it connects this much faster. IPv4 is
preferred because the default MTU leaves no room for IPv6's larger header, and fewer networks let IPv6
through."""

_DIRECT_PATH_DELAY_SECONDS = 240.0
"""Additional retry interval for peers that container frames already reach directly."""


class TargetStates:
    """All targets, and their transitions. Starting a dial emits ``Dial``."""

    def __init__(self, rng: Random, emit: Callable[[MeshEvent], None]) -> None:
        self._rng = rng
        self._emit = emit
        self._targets: dict[Address, DialTarget] = {}
        self.by_address: Mapping[Address, DialTarget] = self._targets
        self._reachable_directly: frozenset[PeerName] = frozenset()  # frames reach these without a link
        self._last_errors: dict[PeerName, tuple[str, DialFailure]] = {}
        """Why the last inbound link of each peer ended. New targets of that peer show it as their error."""

    # -- which targets exist, and who is there

    def remove_unwanted(self, wanted: Mapping[Address, PeerName | None]) -> None:
        """Remove the targets whose address is not ``wanted`` any more, or is wanted for another host.

        ``wanted`` has the peer to look for at each address, or None for a configured address. A target with a
        dial or a connection stays.
        """
        for address, target in list(self._targets.items()):
            if target.busy:
                continue
            wanted_peer = wanted.get(address)
            if target.expected_peer is None and target.peer == wanted_peer:
                target.expected_peer = target.peer  # configured before, discovered now: keep its backoff
            has_other_host = wanted_peer not in (None, target.expected_peer)
            if address not in wanted or has_other_host:
                del self._targets[address]

    def add(self, address: Address, peer: PeerName | None, due: float) -> None:
        target = self._targets[address] = DialTarget(address, due, peer)
        if peer in self._last_errors:
            target.error, target.failure = self._last_errors[peer]

    def give_ipv4_head_start(self, ipv6_address: Address) -> None:
        self._targets[ipv6_address].due += IPV4_HEAD_START_SECONDS

    def identify(self, owners: Mapping[Address, PeerName], targets: Iterable[DialTarget]) -> None:
        """Record which host is at each of these targets, as far as ``owners`` lists them."""
        for target in targets:
            target.peer = owners.get(target.address, target.peer)

    def peers_moved(self, moved: Set[PeerName]) -> None:
        """These peers have withdrawn an address. Forget at which discovered addresses they have responded."""
        for target in self._targets.values():
            if target.peer in moved and target.expected_peer is not None and not target.busy:
                target.peer = target.expected_peer

    # -- dials

    def dial(self, target: DialTarget, now: Instant) -> None:
        target.dial(now.mono)
        self._emit(Dial(target.address))

    def dial_again(self, address: Address, now: Instant) -> None:
        """Dial an address even if a link uses it."""
        target = self._targets[address]
        target.release()
        self.dial(target, now)

    def dial_failed(self, address: Address, reason: str, now: Instant, failure: DialFailure) -> bool:
        """Schedule the retry. Returns False if no dial to this address was in progress."""
        target = self._targets.get(address)
        if target is None or not target.busy:
            return False
        target.failed(reason, self._rng, now.mono, failure)
        if target.expected_peer in self._reachable_directly:
            target.due += _DIRECT_PATH_DELAY_SECONDS
        return True

    def time_out_dials(self, now: Instant) -> None:
        for target in self._targets.values():
            if target.deadline is not None and now.mono >= target.deadline:
                target.failed("no answer", self._rng, now.mono)

    def decline(self, target: DialTarget, now: Instant, keeps_turn: bool = False) -> None:
        """A dial has connected, but the connection is not needed.

        ``keeps_turn``: it was declined only because the search for lost hosts (``search``) pauses. The
        attempt is then forgotten, so that the search dials the target again after its pause.
        """
        if keeps_turn:
            target.last_attempt, target.yielded_at = -math.inf, None
        target.superseded(self._rng, now.mono)

    def yield_to_ipv4(self, target: DialTarget, ipv4_targets: Iterable[DialTarget], now: Instant) -> None:
        """Dial the host's IPv4 targets, and this IPv6 target again after their head start."""
        for other in ipv4_targets:
            self.dial(other, now)  # replaces an attempt in progress, whose next SYN may be seconds away
        target.yield_to_ipv4(now.mono, IPV4_HEAD_START_SECONDS)

    # -- connections

    def target_of(self, link: Link) -> DialTarget | None:
        """The target for which this host has dialled a connection."""
        return self._targets.get(link.remote) if link.outbound else None

    def link_ended(self, link: Link, was_up: bool, reason: str, failure: DialFailure, now: Instant) -> None:
        """A connection has closed: decide whether and when to dial its address again."""
        if was_up:
            self._restore_ipv4_head_start(link.peer)
        if (target := self.target_of(link)) is None:
            return
        crosses_nat = link.is_translated
        if was_up and crosses_nat and reason is not Planned.IDLE:
            # The NAT router may be restarting, so retry without backoff for longer than a reboot takes.
            target.eager_until = now.mono + ABSENCE
        if target.link is not link:
            return  # not the address's current connection
        if isinstance(reason, Planned):  # it was closed as idle or as a duplicate, which is not a failure
            target.superseded(self._rng, now.mono)
        elif was_up:
            target.lost(reason, failure, link.up_since, self._rng, now.mono)
        elif link.hello is None and target.handshake_error:
            # It closed during the handshake. The error of an earlier handshake says more than ``reason``.
            target.failed(target.handshake_error, self._rng, now.mono, DialFailure.REJECTED)
        else:
            target.failed(reason, self._rng, now.mono, failure)

    def _restore_ipv4_head_start(self, peer: PeerName | None) -> None:
        """The link to this peer has ended, so IPv4 goes first again for the next link.

        This includes the targets whose host is unknown, because they may be that peer too.
        """
        for target in self._targets.values():
            if target.peer in (peer, None):
                target.yielded_at = None

    def lost_inbound(self, peer: PeerName, reason: str, failure: DialFailure, known: Set[PeerName]) -> None:
        """A link that the peer had opened has ended. Show the reason at the peer's targets, and forget the
        reasons of peers that are no longer ``known``."""
        self._last_errors = {name: why for name, why in self._last_errors.items() if name in known}
        self._last_errors[peer] = reason, failure
        for target in self._targets.values():
            if target.peer == peer and not target.busy:
                target.error, target.failure = reason, failure

    # -- reasons to retry early

    def retry_now(self, address: Address, now: Instant) -> None:
        """Forget earlier failures at this address, and make it due at ``now``. A busy target is left
        alone."""
        target = self._targets.get(address)
        if target is not None and not target.busy:
            fresh = self._targets[address] = DialTarget(address, now.mono, target.expected_peer)
            fresh.peer, fresh.eager_until = target.peer, target.eager_until
            fresh.has_accepted = target.has_accepted

    def retry_all(self, now: Instant) -> None:
        """Forget all earlier failures, and replace the stale links."""
        for target in self._targets.values():
            if target.link is not None and target.link.stale:
                target.release()
            self.retry_now(target.address, now)

    def replace_link(self, link: Link, now: Instant) -> bool:
        """Dial the address of this stale link again. Returns False if this host has not opened it."""
        target = self._targets.get(link.remote)
        if target is None or target.link is not link:
            return False
        target.release()
        self.retry_now(target.address, now)
        return True

    def peers_returned(
        self, returned: Set[PeerName], dial_delay: Callable[[PeerName | None], float], now: Instant
    ) -> None:
        """These peers are in the topology again: forget earlier failures, and dial each after its delay."""
        for target in [target for target in self._targets.values() if target.peer in returned]:
            if target.busy:
                target.reset_backoff()
            else:
                self.retry_now(target.address, now.later(dial_delay(target.expected_peer)))

    def set_directly_reachable(self, peers: Set[PeerName], now: Instant) -> bool:
        """Set the peers that frames reach over a direct path. Returns whether any peer has lost its path."""
        no_longer_direct = self._reachable_directly - peers
        self._reachable_directly = frozenset(peers)
        for target in list(self._targets.values()):
            if target.expected_peer in no_longer_direct:
                self.retry_now(target.address, now)
        return bool(no_longer_direct)
