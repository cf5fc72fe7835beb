"""Keeps a copy of each other host's offer, without polling.

A host's *offer* lists its Traefik containers (``proxies``), each as its addresses by network, and the
containers that Traefik may route to (``backends``). All hosts need to know the Traefiks, but only hosts with
a Traefik need the backends.

There is one RPC, whose response is the other host's offer. Its request can also say that the sender's own
offer has changed. So when the offer of h1 changes, h1 sends such a request to each host that needs to know,
and that host then requests the offer of h1. A cluster without a Traefik, or without changes, sends nothing.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from tulle.core.node.rpc import Rpc, Subject
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.features.traefik.schema import Offer, OfferRequest
from tulle.host.concurrency.checks import Check
from tulle.mesh.peername import PeerName

SUBJECT = Subject("traefik-offer", OfferRequest, Offer)
PACE = 0.1
"""Minimum seconds between two updates."""
MAX_RETRY_DELAY = 30.0
TOLERATED_FAILURES = 3
"""Failed requests in a row that are not reported, because a starting daemon refuses them."""


class _Version(NamedTuple):
    """What another host has been told. If this changes, that host must be told about our offer again.

    ``uid`` identifies a run of its daemon, so that it is told again after a restart. ``proxies`` and
    ``backends`` count the changes of our offer; ``backends`` is 0 for a host that needs none.
    """

    uid: int
    proxies: int
    backends: int


@dataclass
class _PeerState:
    """The exchange with one connected host."""

    announced: _Version | None = None  # the version of our offer that the host has heard of
    is_stale: bool = False  # the host has said that its own offer has changed
    failures: int = 0
    check: Check | None = None  # runs the requests; None while none is due


class Exchange:
    """Publishes this host's offer, and fetches the others. ``offers_changed`` is called after
    each response."""

    def __init__(self, runner: NodeRunner, rpc: Rpc, offers_changed: Callable[[], None]) -> None:
        self._runner, self._node, self._rpc = runner, runner.node, rpc
        self._offers_changed = offers_changed
        self.own: Offer | None = None
        """This host's offer; None until its containers are known."""
        self.offers: dict[PeerName, Offer] = {}  # the last offer of each other host, unless it was empty
        self._proxy_changes = self._backend_changes = 0
        self._states: dict[PeerName, _PeerState] = {}
        rpc.serve(SUBJECT, self._respond)

    def publish(self, offer: Offer) -> None:
        if offer != self.own:
            before, self.own = self.own or Offer(), offer
            self._proxy_changes += offer.proxies != before.proxies
            self._backend_changes += offer.backends != before.backends
            self.reconcile()

    def reconcile(self) -> None:
        """Start the requests that are due. Call it when hosts have connected, disconnected or restarted."""
        hosts = self._node.hosts
        # With a Traefik here, all hosts are concerned. Otherwise only those with an offer or an exchange.
        all_others = hosts.others() if self.own is not None and self.own.proxies else ()
        for peer in {*all_others, *self.offers, *self._states}:
            if hosts.is_connected(peer):
                self._start(peer, self._states.setdefault(peer, _PeerState()))
            else:
                self._states.pop(peer, None)

    def errors(self) -> dict[PeerName, str]:
        """Why the offers of connected hosts are missing or outdated."""
        return {
            peer: state.check.error
            for peer, state in self._states.items()
            if state.check is not None and state.failures > TOLERATED_FAILURES
        }

    def _version_for(self, peer: PeerName) -> _Version:
        needs_backends = bool(self.offers.get(peer, Offer()).proxies)
        uid = self._node.mesh.peers()[peer].uid
        return _Version(uid, self._proxy_changes, self._backend_changes if needs_backends else 0)

    def _is_due(self, peer: PeerName, state: _PeerState) -> bool:
        """Whether a request to this host is needed: to fetch its changed offer, or to announce ours."""
        # After a reconnection, the host has a new ``_PeerState``, and requests for the old state must stop.
        if self.own is None or self._states.get(peer) is not state or not self._node.hosts.is_connected(peer):
            return False
        we_have_traefik = bool(self.own.proxies)
        peer_may_have_traefik = peer in self.offers  # its last offer was not empty
        peer_was_told_before = state.announced is not None
        needs_our_offer = we_have_traefik or peer_may_have_traefik or peer_was_told_before
        return state.is_stale or (needs_our_offer and state.announced != self._version_for(peer))

    def _start(self, peer: PeerName, state: _PeerState) -> None:
        if state.check is not None:
            state.check.request()
        elif self._is_due(peer, state):
            state.check = Check(
                "the copy of another host's Traefik labels",
                lambda: self._request(peer, state),
                pace=PACE,
                longest=MAX_RETRY_DELAY,
                expected=(UserError,),
            )
            self._runner.spawn(self._finish(state, state.check))

    async def _finish(self, state: _PeerState, check: Check) -> None:
        """Run ``_request``, and retry it with backoff until it has succeeded and no further run is due."""
        await check.finish()
        state.check, state.failures = None, 0

    async def _request(self, peer: PeerName, state: _PeerState) -> None:
        """Send requests to a host until none is due.

        They never overlap, so that an old offer cannot replace a newer one.
        """
        while self.own is not None and self._is_due(peer, state):
            version, was_stale = self._version_for(peer), state.is_stale
            # The host responds with only its backends on the networks of our Traefiks.
            networks = tuple({network for proxy in self.own.proxies for network in proxy})
            request = OfferRequest(self._node.hosts.me, networks, changed=version != state.announced)
            state.is_stale = False  # before the call, so that a change during it causes another request
            try:
                offer = await self._rpc.call(peer, SUBJECT, request)
            except UserError:
                state.is_stale |= was_stale
                state.failures += 1
                raise
            if self._states.get(peer) is not state:  # it has reconnected, and has another request
                return
            state.announced = version
            if offer == Offer():  # empty
                self.offers.pop(peer, None)
            else:
                self.offers[peer] = offer
            self._offers_changed()

    async def _respond(self, request: OfferRequest) -> Offer:
        peer = PeerName(request.host)
        if peer == self._node.hosts.me or not self._node.hosts.is_connected(peer):
            raise UserError("it is not connected to this host yet", 503)
        if request.changed:
            state = self._states.setdefault(peer, _PeerState())
            state.is_stale = True
            self._start(peer, state)
        if self.own is None:
            raise UserError("Docker has not described its containers yet", 503)
        networks = set(request.networks)
        backends = (backend for backend in self.own.backends if not networks.isdisjoint(backend.addresses))
        return Offer(self.own.proxies, tuple(backends))
