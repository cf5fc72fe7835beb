"""Health checks of the uplinks for which this host is an egress gateway.

A ``Gateway`` is what a user has declared: a destination subnet, and the hosts that route to it. A check pings
the address ``Gateway.check`` or, without one, probes the next hop (``host/probes/uplinks.py``).
The result is gossiped to all hosts (``gateway_reports``), but only after ``RESULT_THRESHOLD`` equal results
in a row, so that one lost packet causes no failover.

A gateway host may reach its subnet through a VPN. If that VPN is lost, packets would take a worse route, such
as the default route. So the check remembers the *rank* of the best route that it has seen to each subnet, and
fails while the route ranks lower. The ranks are stored, because the VPN may also fail to return after a
reboot. A restart of only the daemon forgets them, which is how a user accepts a worse route.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from ipaddress import ip_address

import msgspec

from tulle.core.record_kinds import RecordKind, json_of
from tulle.events import Save
from tulle.host.probes.uplinks import LOWEST_RANK, NextHops, Ping, RouteRank, attached_subnets
from tulle.host.state.store import Record
from tulle.mesh.peername import PeerName
from tulle.node.records import saved_values
from tulle.resources.channel import Gateway
from tulle.resources.egress import RouteFailure
from tulle.resources.gateway_reports import GatewayReports

PING_TIMEOUT = 1.0
"""Seconds for the reply to a ping."""
RESULT_THRESHOLD = 3
"""Consecutive equal results that change the report. A needless failover would break open connections."""

_KIND, _KEY = "daemon", "gateway-routes"
_Ranks = dict[str, RouteRank]  # the best rank so far, by destination subnet
BEST_ROUTES = RecordKind(_KIND, json_of(_Ranks), key=_KEY)


class EgressHealth:
    """Runs the checks on this host, and publishes their results in ``reports``.

    ``obstacle``: why this host cannot be a gateway at all, or "". It replaces the result of every check.
    ``keep`` queues a record for the state file. ``is_after_reboot``: this is the first daemon since the
    machine has booted.
    """

    def __init__(
        self,
        me: PeerName,
        reports: GatewayReports,
        obstacle: str,
        records: Iterable[Record],
        keep: Callable[[Save], None],
        is_after_reboot: bool,
    ) -> None:
        self._keep = keep
        self._stored_ranks = msgspec.json.decode(next(saved_values(records, _KIND, _KEY), b"{}"), type=_Ranks)
        self._ranks_before_reboot = self._stored_ranks if is_after_reboot else {}
        """Only the first check uses these, so that they do not apply to a gateway that a user adds later."""
        self._obstacle = obstacle
        self._me = me
        self._reports = reports
        self._next_hops: Mapping[Gateway, NextHops] = {}
        """The prober of each gateway that has no check address. It remembers the best rank."""
        self._results: Mapping[Gateway, deque[str]] = {}
        """The latest results of each gateway: what is wrong, or "" for a check that passed."""

    async def check(self, gateways: Sequence[Gateway]) -> None:
        """Check each of these once. Raises OSError."""
        unpinged = [gateway for gateway in gateways if not gateway.check]
        ranks, self._ranks_before_reboot = self._ranks_before_reboot, {}

        def new_prober(gateway: Gateway) -> NextHops:
            return NextHops(gateway.subnet, best_rank=ranks.get(str(gateway.subnet), LOWEST_RANK))

        # Keep the state of known gateways, add new gateways, and forget removed gateways.
        self._next_hops = {
            gateway: self._next_hops.get(gateway) or new_prober(gateway) for gateway in unpinged
        }
        self._results = {
            gateway: self._results.get(gateway, deque(maxlen=RESULT_THRESHOLD)) for gateway in gateways
        }
        found = await asyncio.to_thread(self._probe_next_hops) if unpinged else {}
        found |= await _ping([gateway for gateway in gateways if gateway.check])
        for gateway, problem in found.items():
            self._add_result(gateway, self._obstacle or problem)
        self._store_ranks()

    def _store_ranks(self) -> None:
        ranks = {str(gateway.subnet): hops.best_rank for gateway, hops in self._next_hops.items()}
        if ranks != self._stored_ranks:
            self._stored_ranks = ranks
            self._keep(Save(_KIND, _KEY, msgspec.json.encode(ranks) if ranks else None))

    def _probe_next_hops(self) -> dict[Gateway, str]:
        attached = attached_subnets()
        return {gateway: hops.problem(attached) for gateway, hops in self._next_hops.items()}

    def _add_result(self, gateway: Gateway, problem: str) -> None:
        """Add a result, and publish it if it is stable and new. Without a report, a gateway is healthy."""
        results = self._results[gateway]
        subject = gateway.subject(self._me)  # the key of this host's report about this gateway
        # A route that is missing from the start, as after a reboot, is no brief failure. While the report
        # waited for more results, the packets would take the default route.
        is_conclusive = not results and problem in RouteFailure
        results.extend([problem] * (RESULT_THRESHOLD if is_conclusive else 1))
        reported = self._reports.about(subject)
        if results.count(problem) == RESULT_THRESHOLD and problem != (reported.problem if reported else ""):
            self._reports.publish(subject, self._me, problem)


async def _ping(gateways: Sequence[Gateway]) -> dict[Gateway, str]:
    """Ping all check addresses concurrently. Returns what is wrong with each gateway; "" for a reply."""
    if not gateways:
        return {}
    with ExitStack() as opened:
        pings = {
            gateway: opened.enter_context(closing(Ping(ip_address(gateway.check)))) for gateway in gateways
        }
        await asyncio.sleep(PING_TIMEOUT)
        return {
            gateway: "" if ping.is_answered() else f"{gateway.check} does not answer ping"
            for gateway, ping in pings.items()
        }
