"""Renews the lease of this ephemeral host, and decides until when its containers may use the overlay.

The host sends a ``Renewal`` to a permanent host, which responds with a signed ``Grant``. Each renewal
includes the host's signed description, which says among other things whether it is leaving (``gone``).

The sponsors gossip the host's *entry* in the membership (``EphemeralHost``). Its ``lease`` has the terms,
such as the length. This host computes the end of the current lease itself, in ``expires_at``.

Once the lease has run out, other hosts may reuse this host's addresses. So the kernel gets a deadline, the
fence, at which it cuts the containers off even without the daemon. The fence is *closed* if they are cut off
already.
"""

import math
from collections import deque
from collections.abc import Set
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.events import Log
from tulle.instant import Instant
from tulle.ipam.allocator import Allocator
from tulle.membership.channel import MembersChannel
from tulle.membership.ephemeral_hosts import GRANTS_LEASES, EphemeralHost, order_of
from tulle.membership.host_key import verify
from tulle.membership.statement import HOST, MAX_VERSION, Statement, sign
from tulle.membership.statement_contents import write
from tulle.mesh.channel import Outgoing, Unicast
from tulle.mesh.peername import PeerName
from tulle.networks.channel import NetworkChannel
from tulle.node.leases.fixed_addresses import ADVERTISEMENT_WAIT, fixed_addresses, is_used_elsewhere
from tulle.node.leases.messages import GRANT_CONTEXT, NONCE_SIZE, Grant, Renewal, encode
from tulle.node.node_events import Fence

RENEWALS, MAX_INTERVAL = 6, 60.0
"""The number of renewals in one lease period, and the maximum seconds between two renewals."""
RETRY = 2.0
"""Seconds without a grant after which the next permanent host is asked."""
_MAX_OPEN = 16  # unanswered renewals for which a grant is still accepted


class _Request(NamedTuple):
    renewal: Renewal
    grantor: bytes  # the host key of the permanent host that was asked
    sent_at: float


class Holder:
    """The lease of this ephemeral host. A *grantor* is a permanent host that renews leases."""

    def __init__(
        self, members: MembersChannel, ipam: Allocator, networks: NetworkChannel, outbox: list[Outgoing]
    ) -> None:
        self._members, self._ipam, self._networks, self._outbox = members, ipam, networks, outbox
        self._me = ipam.config.peer
        self.expires_at = -math.inf
        """The end of the lease on the monotonic clock; -inf: there is none."""
        self.fence: Fence | None = None  # the last one that ``update`` has returned
        self._closed_until: float | None = None
        """After a new lease, a host with ``fixed_addresses`` (outside the cluster's range) stays fenced until
        this time, to learn whether other hosts have taken those addresses.
        """
        self._was_cut_off = False  # only for the log
        self.has_left = False
        """Whether a permanent host has confirmed that this host leaves."""
        self._renew_at = -math.inf
        """When to send the next renewal; -inf: now; inf: not before ``peers_changed``."""
        self._open_requests: deque[_Request] = deque(maxlen=_MAX_OPEN)
        """The renewals that await a grant."""
        self._grantor_turn = 0  # the index of the next grantor to ask; each request advances it
        self._description: Statement | None = None  # as last signed
        self._admissions = members.gatekeeper.admissions
        """How often this host had been admitted at the last ``update``. A new admission voids the lease."""

    @property
    def has_lease(self) -> bool:
        return self.expires_at > -math.inf

    @property
    def is_fenced(self) -> bool:
        return self.fence is not None and self.fence.is_closed

    def taken_addresses(self) -> list[tuple[str, IPv4Address]]:
        """The addresses that keep the fence closed, as (holder's ident, address).

        They are outside the cluster's range, and another host has begun to use them.
        """
        fixed = fixed_addresses(self._ipam) if self.is_fenced else ()
        return [(ident, address.ip) for ident, address in fixed if is_used_elsewhere(address, self._networks)]

    def shorten(self, seconds: float) -> None:
        """Shorten the lease by the time of a suspend, which the monotonic clock has not counted."""
        self.expires_at -= seconds
        self._restart_renewals()

    def receive(self, grant: Grant, now: Instant) -> None:
        """Extend the lease, if this is a valid grant for an open renewal."""
        request = next((sent for sent in self._open_requests if sent.renewal.nonce == grant.nonce), None)
        host = self._own_entry()
        if request is None or host is None:
            return
        if not verify(request.grantor, GRANT_CONTEXT, encode(request.renewal), grant.signature):
            return
        if not self.has_lease and any(fixed_addresses(self._ipam)):  # see ``_closed_until``
            self._closed_until = now.mono + ADVERTISEMENT_WAIT
        self._open_requests.clear()
        self._grantor_turn -= 1  # back to the host that was asked last, so that it is asked again next time
        self._renew_at = request.sent_at + min(host.lease.seconds / RENEWALS, MAX_INTERVAL)
        # Counted from the request, so that the lease does not end later here than at the grantor.
        self.expires_at = request.sent_at + host.lease.seconds

    def peers_changed(self) -> None:
        """If renewals have paused because no grantor was reachable, try again now."""
        if self._renew_at == math.inf:
            self._renew_at = -math.inf

    def update(self, reachable: Set[PeerName], now: Instant) -> list[Fence | Log]:
        """Expire the lease, send a renewal if one is due, and return the fence if it has changed."""
        host, description = self._own_entry(), self._members.description.current()
        was_admitted_again = self._admissions != self._members.gatekeeper.admissions
        if was_admitted_again:
            # This host was admitted anew, so it had been removed. Its lease can still seem valid if its clock
            # stood still, as in a paused virtual machine.
            self._admissions, self.expires_at = self._members.gatekeeper.admissions, -math.inf
            self._restart_renewals()
        if host is None or description.gone or now.mono >= self.expires_at:
            self.expires_at = -math.inf
        self.has_left = description.gone and (host is None or host.has_left)
        if host is None:
            self._renew_at, self._description = math.inf, None
        else:
            signed = self._signed_description(write(description), host.lease.description, now)
            if now.mono >= self._renew_at:
                self._send_renewal(signed, host, reachable, now)
        if self._closed_until is not None and now.mono >= self._closed_until:
            self._closed_until = None
        self._ipam.pending.set_lease(self.expires_at, now)  # IPAM allocates addresses only until then
        return self._fence_events(description.gone)

    def next_deadline(self) -> float:
        expiry = self.expires_at if self.has_lease else math.inf
        return min(self._renew_at, expiry, self._closed_until or math.inf)

    def _own_entry(self) -> EphemeralHost | None:
        """This host's entry in the membership; None if there is none, or it has ended or has another key."""
        host = self._members.view.ephemeral.get(self._me)
        is_valid = host is not None and not host.lease.ended and host.lease.key == self._members.own.public
        return host if is_valid else None

    def _restart_renewals(self) -> None:
        self._open_requests.clear()
        self._renew_at = -math.inf

    def _signed_description(self, body: bytes, published: Statement | None, now: Instant) -> Statement:
        """The signed description for the next renewal. ``published``: the copy that the sponsors gossip.

        It is signed again if ``body`` has changed, or if the published copy is newer. The new version is
        higher than in any earlier run, whether or not that run has saved its version.
        """
        current = self._description
        if current is None or current.body != body or current.order < order_of(published):
            own_version, _ = order_of(current)
            published_version, _ = order_of(published)
            version = max(int(now.wall * 1000), own_version + 1, published_version + 1)
            current = self._description = sign(self._members.own, HOST, b"", min(version, MAX_VERSION), body)
            self._restart_renewals()
        return current

    def _send_renewal(
        self, description: Statement, host: EphemeralHost, reachable: Set[PeerName], now: Instant
    ) -> None:
        """Send a renewal to the next permanent host in turn.

        Sponsors come first, because any other host would need an extra statement to publish the description.
        Sorting by the XOR of both peer IDs spreads the ephemeral hosts over the grantors.
        """
        members = self._members
        keys = members.view.keys  # the host key of each permanent host, by peer ID
        grantors = sorted(
            (name for name in keys if name in reachable and members.published(name, GRANTS_LEASES)),
            key=lambda name: (keys[name] not in host.sponsors, name ^ self._me),
        )
        self._renew_at = now.mono + RETRY if grantors else math.inf
        if grantors:
            grantor = grantors[self._grantor_turn % len(grantors)]
            self._grantor_turn += 1
            # A digest of our address ranges, which the grantor compares with its own ring.
            blocks = self._ipam.ring.digests_by_owner.get(self._me, b"")
            renewal = Renewal(members.rng.randbytes(NONCE_SIZE), blocks, description)
            self._open_requests.append(_Request(renewal, keys[grantor], now.mono))
            self._outbox.append(Unicast(grantor, encode(renewal)))

    def _fence_events(self, is_leaving: bool) -> list[Fence | Log]:
        """The new fence if it has changed, with a log line if it opens or closes.

        Even with a lease, the host stays fenced while a container has an address that may be in use
        elsewhere: another peer owns it in the ring (``uses_foreign_addresses``), or it is outside the ring
        and another host uses it (``taken_addresses``).
        """
        is_current = self.has_lease and self._closed_until is None
        may_open = is_current and not self._ipam.uses_foreign_addresses and not self.taken_addresses()
        fence = Fence(self.expires_at if may_open else -math.inf)
        before, self.fence = self.fence, fence
        if fence == before:
            return []
        is_first = before is None
        was_closed = before is None or before.is_closed
        if fence.is_closed and not is_first and not is_leaving:
            self._was_cut_off = True
            return [fence, Log("warning", "this ephemeral host has lost its lease, and is fenced")]
        if not fence.is_closed and was_closed:
            again = " again" if self._was_cut_off else ""
            text = f"this ephemeral host has a lease{again}; its containers are connected"
            return [fence, Log("info", text)]
        return [fence]
