"""Lets Prometheus scrape every host through this one, even hosts that it cannot reach itself.

This follows Prometheus's conventions for multi-target exporters and for HTTP service discovery. A target is
only ever looked up in the table of hosts, and asked by RPC over the mesh, so no request can make the daemon
connect anywhere.
"""

import time
from collections import Counter
from collections.abc import Awaitable, Callable
from types import NoneType

import msgspec

from tulle.core.node.rpc import Rpc, Subject
from tulle.errors import UserError
from tulle.mesh.peername import format_name
from tulle.mesh.token_bucket import TokenBuckets
from tulle.node.host_states import HostState
from tulle.node.hosts import Host, Role
from tulle.node.node import Node
from tulle.report.schema import Report

SUBJECT = Subject("metrics", NoneType, str)
BURST, PER_SECOND = 8, 2
"""The rate limit for scrapes of one other host. That host limits the RPCs that it accepts, and scrapes, which
need no credentials, must not use up its limit."""


class TargetGroup(msgspec.Struct, frozen=True):
    """An element of the response to Prometheus's HTTP service discovery."""

    targets: list[str]
    labels: dict[str, str]


class ClusterMetrics:
    """Fetches other hosts' metrics by RPC, and serves this host's. ``report`` builds this host's report."""

    def __init__(self, rpc: Rpc, node: Node, report: Callable[[], Awaitable[Report]]) -> None:
        self._rpc, self._node, self._report = rpc, node, report
        self._rates = TokenBuckets(BURST, PER_SECOND)
        rpc.serve(SUBJECT, self._respond)

    async def of_host(self, target: str, timeout: float) -> str:
        """The metrics of the host with this name, peer ID or address. Raises UserError."""
        hosts = self._node.hosts
        host = hosts.find(hosts.resolve_address(target))
        if self._node.versions.runs_weave_net(host.id):
            raise UserError(f"{host.display_name} runs Weave Net; scrape it directly", 502)
        if host.id != hosts.me and not self._rates.of(host.id).take(time.monotonic()):
            raise UserError(f"too many scrapes of {host.display_name} (limit {PER_SECOND} per second)", 429)
        return await self._rpc.call(host.id, SUBJECT, None, timeout)

    def targets(self, address: str) -> list[TargetGroup]:
        """A target for each host, to be scraped at ``address``, where Prometheus has reached this daemon."""
        hosts = [host for host in self._node.hosts.all() if self._is_target(host)]
        name_counts = Counter(host.name for host in hosts)
        return [
            TargetGroup(
                [address],
                {
                    "__param_target": format_name(host.id),
                    "instance": host.display_name if name_counts[host.name] == 1 else host.label,
                    "__meta_tulle_role": host.role.value,
                },
            )
            for host in hosts
        ]

    def _is_target(self, host: Host) -> bool:
        """An unreachable host stays a target, so that Prometheus alerts, unless its absence is intended."""
        if host.connected:
            return not self._node.versions.runs_weave_net(host.id)
        return host.role is not Role.EPHEMERAL and host.state is not HostState.LEFT

    async def _respond(self, _: None) -> str:
        from tulle.report.metrics import exposition

        return exposition(await self._report()).decode()
