"""Chooses the address for each request, and queues the requests that must wait until space is available.

A request waits for the IPAM bootstrap, for a peer to confirm the stored ring after a restart
(``startup_grace``), or for space from another peer. An allocation fails only when every owner has denied
space, so it keeps waiting while an owner is unreachable. Allocating is idempotent: a holder that already has
an address in the subnet gets that address again.

``Allocate`` asks for any address of a subnet, ``AddressClaim`` for a given address, and ``Prime`` only waits
for the ring. ``wanted`` is the range of addresses that would satisfy a request.
"""

import math
from ipaddress import IPv4Interface, IPv4Network

from tulle.errors import Kind, UserError
from tulle.instant import Instant
from tulle.ipam.config import host_range
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.requests import AddressClaim, Allocate, Prime, Request
from tulle.ipam.space_requests import SpaceRequests

OWNER_TIMEOUT = 3.0
"""Seconds that a request waits for an unreachable owner before it is refused, or the reason is logged. The
delay is needed because no peer is reachable just after a launch.
"""


def check_subnet(subnet: IPv4Network, allocation_range: IPv4Network) -> None:
    """Raise UserError unless addresses can be allocated in the subnet."""
    if not subnet.subnet_of(allocation_range):
        raise UserError(
            f"subnet {subnet} is not inside the address range {allocation_range}; choose one inside it, or"
            " give the container an address of its own (ADDRESS/LENGTH)"
        )
    if host_range(subnet).size < 1:
        raise UserError(f"subnet {subnet} has no addresses for containers; use a /30 or a shorter prefix")


class PendingRequests:
    """Each request is retried until there is a ring and space for it. Requests are identified by their
    tickets, and their responses go to the journal.
    """

    def __init__(
        self, owned: OwnedRanges, space_requests: SpaceRequests, journal: Journal, directory: Directory
    ) -> None:
        self._owned, self._space_requests = owned, space_requests
        self._journal, self._directory = journal, directory
        self.waiting: dict[int, Request] = {}  # by ticket, as are the next two
        self._arrived_at: dict[int, float] = {}
        self._explained: dict[int, str] = {}  # the advice that was logged for each waiting request
        self._closed: UserError | None = None  # set when this peer leaves: the error for all requests
        self._lease_end = -math.inf if owned.is_ephemeral else math.inf

    def set_lease(self, until: float, now: Instant) -> None:
        """This ephemeral host may allocate addresses until this time of the monotonic clock."""
        if until != self._lease_end:
            self._lease_end = until
            self.retry(now)

    def add(self, ticket: int, request: Request, now: Instant) -> None:
        """Complete the request, or queue it until it can be completed."""
        if self._closed is not None:
            self._journal.refuse(ticket, self._closed)
        elif not self._try(ticket, request, now):
            self.waiting[ticket], self._arrived_at[ticket] = request, now.mono

    @property
    def in_use(self) -> frozenset[int]:
        """Addresses that containers here have already and that are still being claimed for them."""
        claims = (request for request in self.waiting.values() if isinstance(request, AddressClaim))
        return frozenset(int(claim.interface) for claim in claims if claim.in_use)

    def claimant(self, address: int) -> str | None:
        """The container that has the address already, while it is still being claimed for it."""
        claims = (request for request in self.waiting.values() if isinstance(request, AddressClaim))
        return next(
            (claim.ident for claim in claims if claim.in_use and int(claim.interface) == address), None
        )

    def cancel(self, ticket: int) -> None:
        """Drop a request without a response."""
        self.waiting.pop(ticket, None)
        self._arrived_at.pop(ticket, None)
        self._explained.pop(ticket, None)

    def close(self, reason: UserError) -> None:
        """This peer leaves: refuse all present and later requests."""
        self._closed = reason
        for ticket in self.waiting:
            self._journal.refuse(ticket, reason)
        self.waiting.clear()
        self._arrived_at.clear()
        self._explained.clear()

    def retry(self, now: Instant) -> None:
        """Complete the requests that can be completed now, oldest first."""
        for ticket, request in list(self.waiting.items()):
            if self._try(ticket, request, now):
                self.cancel(ticket)
            elif now.mono - self._arrived_at[ticket] >= OWNER_TIMEOUT and not isinstance(request, Prime):
                self._explain(ticket, request, now)

    def _try(self, ticket: int, request: Request, now: Instant) -> bool:
        """Try to complete a request. Returns True if it has got its result or error, False if it must wait.

        ``_allocate``, ``_claim``, ``_assign`` and ``_claim_elsewhere`` return the same.
        """
        match request:
            case Allocate():
                return self._allocate(ticket, request, now)
            case AddressClaim():
                return self._claim(ticket, request, now)
            case Prime():
                if self._owned.has_ring:
                    self._journal.answer(ticket, None)
                return self._owned.has_ring

    def _ready(self, now: Instant) -> bool:
        """Whether there is a ring that is known to be current, and on an ephemeral host a valid lease."""
        owned = self._owned
        return owned.has_ring and owned.startup_grace.is_over(now) and now.mono < self._lease_end

    def _explain(self, ticket: int, request: Allocate | AddressClaim, now: Instant) -> None:
        """Log a warning if a request waits for an unreachable peer.

        The warning is repeated once the peer has been away long enough to advise its removal.
        """
        away = self._space_requests.unreachable_owners(request.wanted, self._owned.ring)
        advice = self._directory.absences.advice(away, now.mono)
        if not away or not self._ready(now) or self._explained.get(ticket) == advice:
            return
        self._explained[ticket] = advice
        names = ", ".join(map(self._directory.label, away))
        text = f"{request} waits: the addresses it needs belong to {names}, which cannot be reached now"
        if isinstance(request, Allocate) and (ours := self._owned.free_subnet(request.subnet)):
            text += f"; {ours} is as large, and free on this host"
        self._journal.log("warning", f"{text}; {advice}" if advice else text)

    def _allocate(self, ticket: int, request: Allocate, now: Instant) -> bool:
        held = self._owned.allocations.of(request.ident, request.subnet)
        if held:
            self._journal.answer(ticket, held[0])
            return True
        if not self._ready(now):
            return False
        address = self._owned.first_free(request.wanted)
        if address is not None:
            interface = IPv4Interface((address, request.subnet.prefixlen))
            return self._assign(ticket, request, interface)
        if self._space_requests.request(request.wanted, self._owned.ring, now):
            return False  # wait: not every owner has denied space yet
        self._journal.refuse(ticket, self._exhausted(request))
        return True

    def _claim(self, ticket: int, request: AddressClaim, now: Instant) -> bool:
        address = int(request.interface)
        holder = self._owned.allocations.holder(address)
        if holder is not None and holder != request.ident:
            self._journal.refuse(ticket, _taken(request, holder))
            return True
        # No peer has to agree if the holder has the address already, or if it is outside the range.
        if holder is None and address in self._owned.allocation_range:
            if not self._ready(now):
                return False
            if not self._owned.space.owns(address):
                return self._claim_elsewhere(ticket, request, now)
        return self._assign(ticket, request, request.interface)

    def _assign(self, ticket: int, request: Allocate | AddressClaim, interface: IPv4Interface) -> bool:
        self._owned.assign(request.ident, interface)
        self._space_requests.fulfilled(request.wanted)
        self._journal.answer(ticket, interface)
        return True

    def _claim_elsewhere(self, ticket: int, request: AddressClaim, now: Instant) -> bool:
        """Handle a claim of an address that another peer owns, by asking that peer for it.

        If the owner hands it over, a later retry of ``_claim`` succeeds. ``request.in_use``: the container
        has had the address since before this daemon started.
        """
        owner = self._owned.ring.owner(int(request.interface))
        if request.in_use and (self._owned.is_ephemeral or owner in self._directory.ephemeral.known):
            # The container would keep using the address even if the claim were refused. Assigning it records
            # a conflict, so the address is later requested from its owner, or replaced.
            return self._assign(ticket, request, request.interface)
        label = self._directory.label(owner)
        what = f"unable to claim {request.interface} for {request.ident}"
        is_denied = not self._space_requests.request(request.wanted, self._owned.ring, now)
        if is_denied:
            problem = f"it is in use, and owned by other peer {label}"
            self._journal.refuse(ticket, UserError(f"{what}: {problem}", 409))
            return True
        if owner is None or owner in self._directory.reachable:
            return False  # wait for the owner's response
        # The owner is unreachable.
        if request.inherited:  # another container here has had it until now, so it is free
            return self._assign(ticket, request, request.interface)
        if request.in_use or now.mono - self._arrived_at.get(ticket, now.mono) < OWNER_TIMEOUT:
            return False  # wait for the unreachable owner; without a limit if a container has the address
        problem = f"it is owned by other peer {label}, which is out of reach; choose another address"
        if advice := self._directory.absences.advice([owner], now.mono):
            problem += f", or, {advice}"
        self._journal.refuse(ticket, UserError(f"{what}: {problem}", 409, Kind.OUT_OF_REACH))
        return True

    def _exhausted(self, request: Allocate) -> UserError:
        ring, me = self._owned.ring, self._owned.me
        owners = ", ".join(
            "this host" if peer == me else self._directory.label(peer)
            for peer in sorted(ring.free_by_owner(request.wanted))
        )
        return UserError(
            f"no address is free in {request.subnet}: all {request.wanted.size} are in use on {owners};"
            " remove containers that are not needed, or use another subnet",
            409,
        )


def _taken(request: AddressClaim, holder: str) -> UserError:
    return UserError(
        f"unable to claim {request.interface} for {request.ident}: {holder} on this host has the address", 409
    )
