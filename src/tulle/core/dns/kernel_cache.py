"""Keeps the kernel's DNS cache (``host/bpf/dns_cache.h``) equal to the daemon's answers.

The daemon remembers each address query that a container has sent, and stores the answer in the kernel. So the
container resolves that name faster from then on, and even while the daemon restarts.

When a DNS record changes, or a container's view (the names that it may resolve), the answers that may depend
on it are *invalidated* (``names.visible.Basis``). They are deleted within the call that makes the change, and
so before the daemon confirms the change. A moment later they are *renewed*: computed and stored again.
Queries in between reach the daemon.

A *question* (``CacheKey``) is a name and a record type that one client has queried. Each question in
``_known`` is in one of three states:

    State       In the set       Its queries are answered by
    stored      ``_stored``      the kernel
    outdated    ``_outdated``    the daemon, until the renewal
    uncached    neither          the daemon, because the answer cannot be cached, as for a missing name
"""

import asyncio
import logging
import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from ipaddress import IPv4Address

from tulle.host.concurrency.checks import Check
from tulle.host.dns.redirects import Locate
from tulle.host.maps.dns_cache import MAX_ANSWERS, CacheKey, DnsCacheMaps
from tulle.names.nameserver import Nameserver
from tulle.names.network_answers import NetworkAnswers
from tulle.names.question import AAAA, A, parse_usual
from tulle.names.resolver import Verdict
from tulle.names.visible import Basis, leading_labels
from tulle.networks.endpoints import Change

log = logging.getLogger(__name__)

HEARTBEAT_INTERVAL = 5.0
"""Seconds between two heartbeats. The kernel stops using its answers ``ANSWER_LIFETIME`` (``dns_cache.h``)
after the last heartbeat, and this is a quarter of that."""
RENEWAL_DELAY = 0.05
"""Seconds for which a renewal waits for further changes. A crash meanwhile leaves those answers out."""
RETRY_DELAY = 1.0
"""Seconds until another renewal, if a new daemon cannot answer a question yet."""
IDLE_SECONDS = 60
"""A full cache evicts the answers that were unused for this long."""
EVICTION_PAUSE = 10.0
"""The minimum seconds between two evictions, because each reads the whole map."""
_RENEWALS_PER_TURN = 50
"""The renewals before yielding to the event loop. They take about 2 ms."""


class KernelCache:
    """Maintains the cached answers. After ``start``, run the checks ``renewal`` and ``heartbeat``.

    ``maps`` returns the current eBPF maps, which change if the VXLAN device is recreated. ``locate`` finds
    the endpoint with a source address.
    """

    def __init__(
        self, maps: Callable[[], DnsCacheMaps], answers: NetworkAnswers, names: Nameserver, locate: Locate
    ) -> None:
        self._maps, self._answers, self._names, self._locate = maps, answers, names, locate
        self._known: dict[CacheKey, Basis] = {}
        """All remembered questions, each with its ``Basis``: what its answer depends on."""
        # Indexes of ``_known``: by the DNS labels that an answer depends on, and by the client's address.
        self._by_label = defaultdict[bytes, set[CacheKey]](set)
        self._by_client = defaultdict[bytes, set[CacheKey]](set)
        self._stored: set[CacheKey] = set()  # the questions whose answer is in the kernel
        self._outdated: set[CacheKey] = set()  # the questions that wait for their renewal
        self._evicted_at = -math.inf
        self.renewal = Check("the kernel's DNS cache", self._renew_outdated, debounce=RENEWAL_DELAY)
        self.heartbeat = Check(
            "the heartbeat of the kernel's DNS cache", lambda: maps().send_heartbeat(), HEARTBEAT_INTERVAL
        )

    def start(self) -> None:
        """Replace the previous daemon's answers, and start following changes.

        Call this when the views are known. It must precede the start of features, because they confirm
        changes to other hosts, and no outdated answer may remain by then.
        """
        self._names.directory.watchers.append(self)
        self._answers.view_listeners.append(self._view_changed)
        self._stored.update(self._maps().idle_seconds().keys())  # all questions of the previous daemon
        for key in list(self._stored):
            self._renew(key)
        self._maps().send_heartbeat()

    def stop(self) -> None:
        """Renew the outdated answers, so they work during a restart. Later changes still invalidate them."""
        if self not in self._names.directory.watchers:  # not started
            return
        for key in list(self._outdated):
            self._renew(key)
        self._maps().send_heartbeat()

    def remember(self, client: IPv4Address, query: bytes) -> None:
        """Cache the answer to a query that the daemon has just answered without an error."""
        question, endpoint = parse_usual(query), self._locate(client)
        if question is None or question.rtype not in (A, AAAA) or endpoint is None:
            return
        key = CacheKey(endpoint.index, client.packed, question.name, question.rtype)
        # Any other known question is stored already, or cannot be cached.
        if key in self._outdated or (key not in self._known and self._make_room()):
            self._renew(key)

    # -- invalidation; the first three methods implement ``names.directory.Watcher``

    def records_changed(self, address: int, names: Iterable[bytes]) -> None:
        # ``_by_label`` has only a name's ``leading_labels``, such as ``db`` for ``db.shop``.
        labels = {label for name in names for label in leading_labels(name)} if self._known else ()
        # An answer is affected if it depends on a changed name, and its client can reach the address.
        if keys := [key for label in labels for key in self._by_label.get(label, ())]:
            changed = IPv4Address(address)
            self._invalidate(key for key in keys if self._known[key].reaches(changed))

    def ipv6_changed(self) -> None:
        """Invalidate the AAAA answers in which a container has gained or lost IPv6."""
        has_ipv6 = self._names.has_ipv6
        self._invalidate(
            key
            for key, basis in self._known.items()
            # ``with_ipv6``: the ``addresses`` that had IPv6 when the answer was computed
            if key.rtype == AAAA and basis.with_ipv6 != tuple(filter(has_ipv6, basis.addresses))
        )

    def preference_changed(self) -> None:
        """Hosts have failed or were drained, or are back, which can change any answer."""
        self._invalidate(self._known)

    def _view_changed(self, client: bytes | None) -> None:
        """Invalidate the answers of the client with this packed address; None: of all clients."""
        self._invalidate(self._known if client is None else self._by_client.get(client, ()))

    def endpoint_changed(self, change: Change) -> None:
        """Invalidate the answers of a client whose veth or addresses have changed.

        The renewal then forgets the questions whose client is gone.
        """
        before, after = change.before, change.after
        if before is None:  # a new endpoint has no answers yet
            return
        if after is not None and (after.index, after.addresses) == (before.index, before.addresses):
            return
        for address in before.addresses:
            self._view_changed(address.ip.packed)

    def _invalidate(self, keys: Iterable[CacheKey]) -> None:
        if newly_outdated := set(keys) - self._outdated:
            self._outdated |= newly_outdated
            self.renewal.request()
            for key in newly_outdated:
                self._delete(key)

    def _delete(self, key: CacheKey) -> None:
        if key in self._stored:
            self._maps().delete(key)
            self._stored.remove(key)

    # -- renewal

    async def _renew_outdated(self) -> float | None:
        """Returns the seconds until a retry if some questions remain outdated, else None."""
        for number, key in enumerate(list(self._outdated), 1):
            if key in self._outdated:
                self._renew(key)
            if number % _RENEWALS_PER_TURN == 0:
                await asyncio.sleep(0)
        return RETRY_DELAY if self._outdated else None

    def _renew(self, key: CacheKey) -> None:
        """Store the current answer to a question, or delete the old answer if the kernel cannot give it.

        Afterwards, the question is in one of the three states, or is forgotten because its client is gone.
        """
        self._forget(key)
        endpoint = self._locate(IPv4Address(key.client))
        if endpoint is None or endpoint.index != key.ifindex:  # the client is gone
            self._delete(key)
            return
        basis = self._known[key] = self._answers.basis(key.name, key.client)
        self._by_client[key.client].add(key)
        for label in basis.labels:
            self._by_label[label].add(key)
        reply = self._answers.answer_udp(key.query, key.client)
        if reply is Verdict.WAIT:  # a new daemon does not know the answer yet
            self._outdated.add(key)
        was_stored = False
        # ``is_repeatable``: the name exists, and every query for it gets the same records.
        if isinstance(reply, bytes) and basis.is_repeatable:
            was_stored = self._store(key, reply, basis)
        if not was_stored:
            self._delete(key)

    def _store(self, key: CacheKey, reply: bytes, basis: Basis) -> bool:
        """Write an answer to the kernel, and return whether that has succeeded."""
        try:
            if not self._maps().store(key, reply, basis.addresses):
                return False
        except OSError as error:  # the kernel has no memory; the daemon answers instead
            log.debug("a DNS answer cannot be cached in the kernel: %s", error)
            return False
        self._stored.add(key)
        return True

    def _forget(self, key: CacheKey) -> None:
        """Remove a question from the indexes. The caller replaces or deletes its answer."""
        self._outdated.discard(key)
        if (basis := self._known.pop(key, None)) is not None:
            _discard(self._by_client, key.client, key)
            for label in basis.labels:
                _discard(self._by_label, label, key)

    def _make_room(self) -> bool:
        """Evict idle questions if the cache is full, and return whether another question fits."""
        if len(self._known) >= MAX_ANSWERS and time.monotonic() >= self._evicted_at + EVICTION_PAUSE:
            self._evicted_at, idle = time.monotonic(), self._maps().idle_seconds()
            # ``idle`` lists only stored answers, so outdated and uncached questions are always evicted.
            unused = [key for key in self._known if key not in idle or idle[key] >= IDLE_SECONDS]
            for key in unused:
                self._forget(key)
                self._delete(key)
        return len(self._known) < MAX_ANSWERS


def _discard(index: dict[bytes, set[CacheKey]], term: bytes, key: CacheKey) -> None:
    index[term].discard(key)
    if not index[term]:
        del index[term]
