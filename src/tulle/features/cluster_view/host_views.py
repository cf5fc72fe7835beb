"""Collects each host's own view of its problems, paths and containers by RPC.

A *round* asks each other host once. There are two independent kinds:

- While a page of the map is open, ``latest`` keeps rounds running in the background (``_poll_all``). They ask
  one host after the other, and the views include traffic rates.
- ``status`` and the listings wait for a single round, with ``query_all``. It asks the hosts concurrently, and
  the views have no traffic rates.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable

import msgspec

from tulle.core.node.rpc import TIMEOUT, Rpc, Subject
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.features.cluster_view.host_view import (
    ContainerView,
    HostView,
    Views,
    host_view,
    recorded_view,
    with_traffic,
)
from tulle.features.traffic.meter import TrafficMeter
from tulle.mesh.peername import PeerName, format_name, parse_name
from tulle.mesh.token_bucket import TokenBucket
from tulle.report.schema import Report

SUBJECT = Subject("host", object, HostView)
WITHOUT_TRAFFIC = "without traffic"
"""The request body that asks for a view without traffic rates, because measuring them takes a second. The
body None asks for a view with them.
"""
MAX_CONCURRENT = 128
"""The limit of concurrent requests in a round. Up to this many hosts can hang without delaying the others."""
ROUND_BURST, ROUNDS_PER_SECOND = 16, 4
"""The rate limit for ``query_all``. Each host limits the RPCs that it accepts, and a script that runs
commands in a loop must not use that limit up, even together with scrapes of the metrics.
"""
IDLE_TIMEOUT = 10.0
"""Seconds for which other hosts are queried after the last request of a page."""

MIN_ROUND = 2.0
"""The minimum seconds for a round for the map."""
PAUSE = 0.1
"""Seconds between two requests of such a round."""

FIRST_PAUSE = 0.01
"""Seconds between two requests in the first round, so that a newly opened map fills quickly."""

CPU_SHARE, MAX_CACHE_SECONDS = 0.01, 10.0
"""A response for the map is cached long enough that building it takes only ``CPU_SHARE`` of a CPU, but at
most for ``MAX_CACHE_SECONDS``.
"""


class HostViews:
    """Queries other hosts, and serves their requests. ``report`` returns this daemon's report.

    ``user_asked`` is called when a command on another host asks for this host's view.
    """

    def __init__(
        self,
        runner: NodeRunner,
        rpc: Rpc,
        report: Callable[[], Awaitable[Report]],
        traffic: TrafficMeter,
        user_asked: Callable[[], None],
    ) -> None:
        self._runner = runner
        self._rpc = rpc
        self._report = report
        self._traffic = traffic
        self._user_asked = user_asked
        # For ``query_all``:
        self._rounds = TokenBucket(ROUND_BURST, ROUNDS_PER_SECOND)
        self._next_rounds: dict[float, asyncio.Task[Views]] = {}
        """By timeout: the round that has not started yet, because it waits for the rate limit."""
        # For ``latest``:
        self._views: dict[PeerName, HostView | str] = {}  # a string says why a host has no view
        self._in_use_until = 0.0
        self._is_polling = False
        # For the maps of other hosts:
        self._response: HostView | None = None  # the cached view of this host, with traffic
        self._response_until = 0.0
        rpc.serve(SUBJECT, self._respond)

    def latest(self) -> Views:
        """The last view of each reachable host, or why it has none.

        Returns immediately, and keeps the background rounds running for another ``IDLE_TIMEOUT``.
        """
        self._in_use_until = time.monotonic() + IDLE_TIMEOUT
        if not self._is_polling:
            self._is_polling = True
            self._runner.spawn(self._poll_all())
        return {format_name(peer): view for peer, view in self._views.items()}

    def last_known(self, host: str) -> list[ContainerView] | None:
        """The containers that ran on the host with this peer ID when it last gossiped; None if unknown."""
        containers, peer = self._runner.node.containers, parse_name(host)
        if not containers.reports(peer):
            return None
        return [recorded_view(record) for record in containers.of_host(peer) if record.runs]

    async def query_all(self, timeout: float = TIMEOUT) -> Views:
        """Ask all reachable hosts once, without waiting for them to measure their traffic.

        Callers share a round of requests that has not started yet, so no response is older than the call.
        """
        if timeout not in self._next_rounds:
            self._next_rounds[timeout] = asyncio.create_task(self._round(timeout))
        return await asyncio.shield(self._next_rounds[timeout])

    async def _round(self, timeout: float) -> Views:
        now = time.monotonic()
        start = self._rounds.ready_at(now)
        self._rounds.spend(now, 1)
        await asyncio.sleep(start - now)
        del self._next_rounds[timeout]  # the round starts, so later callers need a new one
        limit = asyncio.Semaphore(MAX_CONCURRENT)

        async def query(peer: PeerName) -> HostView | str:
            async with limit:
                return await self._view_of(peer, WITHOUT_TRAFFIC, timeout)

        peers = self._runner.node.hosts.others()
        return dict(zip(map(format_name, peers), await asyncio.gather(*map(query, peers)), strict=True))

    async def _poll_all(self) -> None:
        """Run rounds for the map until it is no longer in use. A round does not wait for its responses."""
        pause = FIRST_PAUSE
        try:
            while time.monotonic() < self._in_use_until:
                peers = set(self._runner.node.hosts.others())
                self._views = {peer: view for peer, view in self._views.items() if peer in peers}
                for peer in sorted(peers):
                    self._runner.spawn(self._poll(peer))
                    await asyncio.sleep(pause)
                await asyncio.sleep(max(0.0, MIN_ROUND - pause * len(peers)))
                pause = PAUSE
        finally:
            self._is_polling = False
            self._views.clear()

    async def _poll(self, peer: PeerName) -> None:
        view = await self._view_of(peer, body=None)
        if self._is_polling and view != self._views.get(peer):
            self._views[peer] = view

    async def _view_of(self, peer: PeerName, body: str | None, timeout: float = TIMEOUT) -> HostView | str:
        try:
            return await self._rpc.call(peer, SUBJECT, body, timeout)
        except UserError as error:
            return str(error)

    async def _respond(self, body: object) -> HostView:
        """Respond with the view of this host. A view with traffic is cached: the more CPU time
        it took, the longer."""
        if body == WITHOUT_TRAFFIC:
            self._user_asked()
            report = await self._report()
            return msgspec.structs.replace(
                host_view(report), problem_reports=report.problems, clock=time.time()
            )
        if self._response is None or time.monotonic() >= self._response_until:
            traffic = (await self._traffic.measure(everywhere=False)).hosts[0]
            cpu_time_before = time.thread_time()
            self._response = with_traffic(host_view(await self._report()), traffic)
            lifetime = (time.thread_time() - cpu_time_before) / CPU_SHARE
            self._response_until = time.monotonic() + min(lifetime, MAX_CACHE_SECONDS)
        return self._response
