"""Shares the forwarding of DNS queries between the containers of this host.

Queries of one container must not delay the queries of others. So containers take turns, and only a few
queries start in one pass of the event loop, which leaves time for local answers. At the limit of pending
queries, the container with the most queries loses its oldest query.

After the daemon's start, some queries must wait until other hosts have sent their names. These have a
separate ``HoldingQueue``, so that they never displace queries for external names.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, NamedTuple

import dns.rcode
import msgspec

from tulle.host.concurrency.tasks import Tasks
from tulle.host.dns.udp import Send
from tulle.host.sockets.client_limit import file_limit
from tulle.names.question import bare_error

MAX_PENDING = 1024
"""Limit for the queries in one queue. Each needs a socket, so a low limit for open files reduces it."""
REMEMBERED_FOR = 60.0
"""Seconds for which ``refusals`` reports a container after its last refused query."""

_STARTS_PER_PASS = 4
"""Queries to start before the event loop looks for other events."""


class _Query(msgspec.Struct, eq=False):
    query: bytes
    send: Send
    forward: Callable[[], Coroutine[Any, Any, None]]  # gets the reply, and sends it
    task: asyncio.Task[None] | None = None  # runs ``forward``; None while the query waits for its turn


class Refusals(NamedTuple):
    """How many queries of a client were refused, and when the last one was (monotonic clock)."""

    number: int
    last: float


class FairQueue:
    """A bounded queue of the queries to forward, which starts them round-robin by client address."""

    def __init__(self) -> None:
        self._pending: dict[str, dict[_Query, None]] = {}
        """Each client's queries, started or not, oldest first. ``_count`` is their total."""
        self._count, self._limit = 0, min(MAX_PENDING, file_limit() // 4)
        self._waiting: dict[str, deque[_Query]] = {}
        """The queries that are not started yet. The first client has the next turn."""
        self._tasks = Tasks()
        self._refusals: dict[str, Refusals] = {}

    def add(
        self, client: str, query: bytes, send: Send, forward: Callable[[], Coroutine[Any, Any, None]]
    ) -> bytes | None:
        """Forward a query soon, or return an error if this client has too many.

        It may also be refused later; then ``send`` gets the error.
        """
        if self._count >= self._limit:
            has_room = self._make_room(client)
            if not has_room:
                return self._refuse(client, query)
        pending = _Query(query, send, forward)
        self._pending.setdefault(client, {})[pending] = None
        self._count += 1
        if not self._waiting:  # otherwise ``_start_some`` is already scheduled
            asyncio.get_running_loop().call_soon(self._start_some)
        self._waiting.setdefault(client, deque()).append(pending)
        return None

    @property
    def is_idle(self) -> bool:
        return not self._count

    def refusals(self) -> dict[str, Refusals]:
        """The clients that recently had too many queries."""
        since = time.monotonic() - REMEMBERED_FOR
        self._refusals = {
            client: refusal for client, refusal in self._refusals.items() if refusal.last > since
        }
        return self._refusals

    async def stop(self) -> None:
        self._waiting.clear()
        self._pending.clear()
        self._count = 0
        await self._tasks.stop()

    def _make_room(self, client: str) -> bool:
        """Refuse the busiest client's oldest query, to make room for a query of ``client``.

        Returns False, and does nothing, if ``client`` itself has an equal share of the queue or more.
        """
        own_queries, clients = len(self._pending.get(client, ())), len(self._pending)
        if own_queries * clients >= self._count:  # it has at least the average number
            return False
        busiest, query = self._drop_oldest()
        query.send(self._refuse(busiest, query.query))
        return True

    def _drop_oldest(self) -> tuple[str, _Query]:
        """Drop the oldest query of the client with the most queries. Returns that client and the query."""
        busiest = max(self._pending, key=lambda client: len(self._pending[client]))
        query = next(iter(self._pending[busiest]))
        if query.task is not None:
            query.task.cancel()
        else:
            self._waiting[busiest].remove(query)
            if not self._waiting[busiest]:
                del self._waiting[busiest]
        self._remove(busiest, query)
        return busiest, query

    def _refuse(self, client: str, query: bytes) -> bytes:
        """Count a refusal, and return the error reply."""
        now = time.monotonic()
        known = self._refusals.pop(client, None)
        number = known.number if known is not None and known.last > now - REMEMBERED_FOR else 0
        self._refusals[client] = Refusals(number + 1, now)
        if len(self._refusals) > MAX_PENDING:  # forget the client whose last refusal is the oldest
            del self._refusals[next(iter(self._refusals))]
        return bare_error(query, dns.rcode.SERVFAIL)

    def _start_some(self) -> None:
        for _ in range(_STARTS_PER_PASS):
            if not self._waiting:
                return
            client = next(iter(self._waiting))
            queries = self._waiting.pop(client)
            query = queries.popleft()
            if queries:
                self._waiting[client] = queries  # at the end, behind all other clients
            query.task = self._tasks.spawn(query.forward())
            query.task.add_done_callback(partial(self._finished, client, query))
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._start_some)

    def _finished(self, client: str, query: _Query, _task: asyncio.Task[None]) -> None:
        self._remove(client, query)

    def _remove(self, client: str, query: _Query) -> None:
        queries = self._pending.get(client)
        if queries is None or query not in queries:
            return
        del queries[query]
        self._count -= 1
        if not queries:
            del self._pending[client]


class HoldingQueue(FairQueue):
    """The queries that may wait for other hosts. This queue never answers with an error, because the queried
    names may exist.

    If it is full, an old query is dropped without a reply. Its client has probably repeated it, or will do
    so.
    """

    def _make_room(self, _client: str) -> bool:
        self._drop_oldest()
        return True
