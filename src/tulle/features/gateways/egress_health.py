"""Health checks of the uplinks for which this host is an egress gateway.

A check pings the gateway's check address or, without one, probes the next hop (``host/probes/uplinks.py``).
The result is gossiped to all hosts (``gateway_reports``), but only after ``RESULT_THRESHOLD`` equal results
in a row, so that one lost packet causes no failover.
"""

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from ipaddress import ip_address

from tulle.host.probes.uplinks import NextHops, Ping, attached_subnets
from tulle.mesh.peername import PeerName
from tulle.resources.channel import Gateway
from tulle.resources.gateway_reports import GatewayReports

PING_TIMEOUT = 1.0
"""Seconds for the reply to a ping."""
RESULT_THRESHOLD = 3
"""Consecutive equal results that change the report. A failover ends the connections through this host."""


class EgressHealth:
    """``obstacle``: why this host cannot be a gateway at all, or ""."""

    def __init__(self, me: PeerName, reports: GatewayReports, obstacle: str) -> None:
        self._obstacle = obstacle
        self._me = me
        self._reports = reports
        self._next_hops: Mapping[Gateway, NextHops] = {}
        self._results: Mapping[Gateway, deque[str]] = {}
        """The latest results of each gateway: what is wrong, or "" for a check that passed."""

    async def check(self, gateways: Sequence[Gateway]) -> None:
        """Check each of these once. Raises OSError."""
        unpinged = [gateway for gateway in gateways if not gateway.check]
        self._next_hops = {
            gateway: self._next_hops.get(gateway) or NextHops(gateway.subnet) for gateway in unpinged
        }
        self._results = {
            gateway: self._results.get(gateway, deque(maxlen=RESULT_THRESHOLD)) for gateway in gateways
        }
        found = await asyncio.to_thread(self._probe_next_hops) if unpinged else {}
        found |= await _ping([gateway for gateway in gateways if gateway.check])
        for gateway, problem in found.items():
            self._record(gateway, self._obstacle or problem)

    def _probe_next_hops(self) -> dict[Gateway, str]:
        attached = attached_subnets()
        return {gateway: hops.problem(attached) for gateway, hops in self._next_hops.items()}

    def _record(self, gateway: Gateway, problem: str) -> None:
        results, subject = self._results[gateway], gateway.subject(self._me)
        results.append(problem)
        reported = self._reports.about(subject)
        if results.count(problem) == RESULT_THRESHOLD and problem != (reported.problem if reported else ""):
            self._reports.publish(subject, self._me, problem)


async def _ping(gateways: Sequence[Gateway]) -> dict[Gateway, str]:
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
