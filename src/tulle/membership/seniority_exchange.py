"""Tells a new host in which order the members joined.

That order decides disputes between hosts (``seniority``). A new host has not seen the others join, and cannot
trust the join times that they claim. So it sends a request to one member. The reply is a signed statement of
the kind MEMORY, with the join times as that member remembers them.

The new host adopts these times, and its order is then *final*: no host can move ahead in it any more. Only
hosts with a final order reply.
"""

import math
from collections.abc import Collection

from tulle.instant import Instant
from tulle.membership import password_requests as requests
from tulle.membership.ephemeral_hosts import EphemeralHost
from tulle.membership.members import contents
from tulle.membership.seniority import JOINED_VALUE
from tulle.membership.statement import ADMISSION, MEMORY, StatementId, sign
from tulle.membership.statement_contents import Admission
from tulle.membership.statement_store import StatementStore
from tulle.mesh.channel import Unicast
from tulle.mesh.peername import PeerName

PAUSE, MAX_PAUSE = 5.0, 80.0
"""The first and the longest pause between two requests, in seconds. The pause doubles each time, because the
asked host may be new too, and unable to reply for some minutes.
"""


class SeniorityExchange:
    """Requests the join times until this host knows them, and serves them to other hosts."""

    def __init__(self, store: StatementStore) -> None:
        self._store = store
        self._ask_at = -math.inf
        self._pause = PAUSE
        self._asked = b""  # the key of the host that got the last request

    def tick(self, now: Instant, peers: Collection[PeerName]) -> None:
        """If a request is due, send it to the first of ``_sources`` that is in the topology (``peers``)."""
        if now.mono < self._ask_at:
            return
        store, view = self._store, self._store.view
        is_final = store.seniority.is_final(now.wall)
        self._ask_at = math.inf if is_final else now.mono + self._pause
        sources = filter(self._supports_request, self._sources())
        reachable = [key for key in sources if view.hosts[key].name in peers]
        if reachable and not is_final:
            self._pause = min(2 * self._pause, MAX_PAUSE)
            self._asked = reachable[0]
            request = requests.encode(requests.SeniorityRequest(store.own.public))
            store.outbox.append(Unicast(view.hosts[self._asked].name, request))

    def next_deadline(self) -> float:
        """When to call ``tick`` next, by the monotonic clock."""
        return self._ask_at

    def receive(self, message: requests.Message | None, src: PeerName) -> None:
        """Respond to a request, or accept the response of the host that was asked."""
        store = self._store
        seniority, own = store.seniority, store.own
        # A reply's slot is the key of the host that has asked, so no other host accepts that reply.
        if isinstance(message, requests.SeniorityRequest):
            is_known = message.key in store.view.present or self._ephemeral(message.key) is not None
            if is_known and seniority.is_final(store.now.wall):
                memory = sign(own, MEMORY, slot=message.key, version=1, body=seniority.memory(store.now.wall))
                store.outbox.append(Unicast(src, requests.encode(requests.SeniorityReply(memory))))
        elif isinstance(message, requests.SeniorityReply) and not seniority.is_final(store.now.wall):
            signed = message.memory
            expected = StatementId(kind=MEMORY, signer=self._asked, slot=own.public)
            if signed.id == expected and signed.is_genuine():
                seniority.adopt(signed.body, store.now.wall)
                store.changed(sets=True)  # the members depend on the order, so compute them again

    def _sources(self) -> list[bytes]:
        """The keys of the hosts that may be asked, in order of preference.

        An ephemeral host asks its sponsors. A permanent host asks the hosts that it has admitted itself, the
        earliest first. These have proved the password too. Even a new host has such admissions: both ends of
        a handshake admit each other, and a host with a join token admits the token's creator.
        """
        store, own = self._store, self._store.own.public
        if (ephemeral := self._ephemeral(own)) is not None:
            return sorted(ephemeral.sponsors & store.view.present)
        admissions = contents(store.statements, ADMISSION, Admission)
        # An admission's slot is the admitted host's key.
        admitted_at = {signed.slot: admission.at for signed, admission in admissions if signed.signer == own}
        return sorted(admitted_at, key=lambda key: (admitted_at[key], key))

    def _ephemeral(self, key: bytes) -> EphemeralHost | None:
        return next((host for host in self._store.view.ephemeral.values() if host.lease.key == key), None)

    def _supports_request(self, key: bytes) -> bool:
        """Whether a host replies to the request. Only the versions that publish their join time do."""
        description = self._store.view.descriptions.get(key)  # what that host has published about itself
        return description is not None and JOINED_VALUE in description.values
