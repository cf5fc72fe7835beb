"""Measures the traffic between containers, and between hosts, from the kernel's counters, on request.

A rate is the traffic of an *interval*, the time between two requests. Without a recent request, a new
interval begins, and the request waits for ``INTERVAL``. While no requests arrive, nothing is measured or kept
by pair. Each reading of the kernel's counters returns only new traffic, so it is also added to ``totals``,
for the metrics.

A *pair* is a source and a destination MAC address. A container's *partners* are the other ends of its pairs.
In the results, a host's ``name`` is its peer ID, and its ``nickname`` is its host name.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from heapq import nlargest
from time import monotonic
from types import NoneType

import msgspec
from msgspec.structs import asdict

from tulle.core.kernel import Kernel
from tulle.core.node.rpc import Rpc, Subject
from tulle.core.node.runner import NodeRunner
from tulle.datapath.tables import ShortId
from tulle.errors import UserError
from tulle.features.traffic.partners import Partners, name_of
from tulle.features.traffic.schema import ContainerTraffic, HostTraffic, PeerTraffic, TrafficReport
from tulle.features.traffic.totals import TrafficTotals, Volume
from tulle.host.maps.traffic import Pair, PairTraffic
from tulle.mesh.peername import PeerName, format_name
from tulle.networks.mac_address import mac_bytes
from tulle.networks.network import SHARED
from tulle.report.schema import ContainerReport

SUBJECT = Subject("traffic", NoneType, HostTraffic)

INTERVAL = 1.0
"""Seconds for which traffic is measured if there was no recent request."""
MIN_INTERVAL = 0.5
"""A request within so many seconds of the last measurement gets the same result."""
MAX_INTERVAL = 5.0
"""An interval of more seconds is too long to show the present traffic, so a new one begins."""
IDLE_TIMEOUT = 60.0
"""Seconds without a request after which the counts by pair are no longer kept."""
MAX_PARTNERS = 1000
"""The limit of partners in a response. The containers' sums also include the omitted partners."""


class TrafficMeter:
    def __init__(
        self,
        runner: NodeRunner,
        kernel: Kernel,
        rpc: Rpc,
        containers: Callable[[], Awaitable[Sequence[ContainerReport]]],
        shared_network: str,
    ) -> None:
        """``containers`` returns the status rows of this host's containers, one for each endpoint.
        ``shared_network`` is the name of the shared network in responses.
        """
        self._runner = runner
        self._kernel = kernel
        self._rpc = rpc
        self._container_rows = containers
        self.totals = TrafficTotals(runner.node, kernel.veths.endpoints, shared_network, self.read)
        # The measurement of this host:
        self._lock = asyncio.Lock()
        self._interval_start = -math.inf
        self._pairs: dict[Pair, PairTraffic] = {}
        """The counts of the current interval. Empty after ``IDLE_TIMEOUT`` seconds without a request."""
        self._peers_at_start: dict[PeerName, Volume] = {}  # the counters when the interval began
        self._latest = HostTraffic(name="", nickname="")  # this host's last measurement
        # The last results of all hosts, which requests within ``MIN_INTERVAL`` share:
        self._cluster_lock = asyncio.Lock()
        self._queried_at = -math.inf
        self._cluster_report = TrafficReport(hosts=[])
        rpc.serve(SUBJECT, self._respond)

    async def measure(self, everywhere: bool) -> TrafficReport:
        """The present traffic of this host, or of all reachable ones."""
        if not everywhere:
            return TrafficReport(hosts=[await self._measure_here()])
        async with self._cluster_lock:
            if monotonic() - self._queried_at >= MIN_INTERVAL:
                calls = self._rpc.call_others(SUBJECT, None)
                here, others = await asyncio.gather(self._measure_here(), calls)
                hosts = [here, *(self._named(peer, response) for peer, response in others.items())]
                self._cluster_report, self._queried_at = TrafficReport(hosts=hosts), monotonic()
            return self._cluster_report

    def read(self) -> None:
        """Add the traffic that the kernel has counted since the last call to the totals and the interval."""
        new = self._kernel.path.new_traffic()
        self.totals.add(new)
        if monotonic() - self._interval_start > IDLE_TIMEOUT:
            self._pairs = {}
            return
        for pair, traffic in new.items():
            self._pairs[pair] = traffic.plus(self._pairs.get(pair))

    async def _respond(self, _: None) -> HostTraffic:
        return await self._measure_here()

    def _named(self, peer: PeerName, response: HostTraffic | UserError) -> HostTraffic:
        """The traffic of another host, under the name that it has here."""
        name, nickname = format_name(peer), self._runner.node.mesh.nickname(peer)
        if isinstance(response, UserError):
            return HostTraffic(name=name, nickname=nickname, problem=str(response))
        return msgspec.structs.replace(response, name=name, nickname=nickname)

    async def _measure_here(self) -> HostTraffic:
        async with self._lock:
            if monotonic() - self._interval_start > MAX_INTERVAL:
                self._end_interval()  # and discard its result
                await asyncio.sleep(INTERVAL)
            if monotonic() - self._interval_start >= MIN_INTERVAL:
                rows = await self._container_rows()
                pairs, peers, seconds = self._end_interval()
                self._latest = self._describe(rows, pairs, peers, seconds)
            return self._latest

    def _end_interval(self) -> tuple[dict[Pair, PairTraffic], dict[PeerName, Volume], float]:
        """Begin a new interval. Returns the old one's traffic by pair, its traffic by peer, and
        its seconds."""
        self.read()
        pairs, self._pairs = self._pairs, {}
        before, self._peers_at_start = self._peers_at_start, self._peers()
        began, self._interval_start = self._interval_start, monotonic()
        peers = {name: now.since(before.get(name, Volume())) for name, now in self._peers_at_start.items()}
        return pairs, peers, self._interval_start - began

    def _peers(self) -> dict[PeerName, Volume]:
        """The cumulative counters of the traffic with each connected host."""
        node, found = self._runner.node, {}
        for short_id, name in node.mesh.short_ids.items():
            if name != node.hosts.me and node.hosts.is_connected(name):
                counted = self._kernel.path.traffic(ShortId(short_id))
                found[name] = Volume(
                    sent_bytes=counted.tx_bytes,
                    sent_packets=counted.tx_packets,
                    received_bytes=counted.rx_bytes,
                    received_packets=counted.rx_packets,
                )
        return found

    def _describe(
        self,
        rows: Sequence[ContainerReport],
        pairs: Mapping[Pair, PairTraffic],
        peers: Mapping[PeerName, Volume],
        seconds: float,
    ) -> HostTraffic:
        mesh = self._runner.node.mesh
        return HostTraffic(
            name=format_name(mesh.self_name),
            nickname=mesh.nickname(mesh.self_name),
            peers=[
                PeerTraffic(name=format_name(name), nickname=mesh.nickname(name), **_rates(volume, seconds))
                for name, volume in peers.items()
                if _bytes(volume)
            ],
            containers=self._containers(rows, pairs, seconds),
        )

    def _containers(
        self, rows: Sequence[ContainerReport], pairs: Mapping[Pair, PairTraffic], seconds: float
    ) -> list[ContainerTraffic]:
        """The containers of this host with their partners, those with the most traffic first."""
        here = {mac_bytes(row.mac): row for row in rows}
        # 1. Sum the pairs. The keys of ``by_partner`` have the local container first, whichever end has sent.
        by_partner, by_container = defaultdict[Pair, Volume](Volume), defaultdict[bytes, Volume](Volume)
        ip_of: dict[bytes, bytes] = {}  # by MAC address
        for pair, traffic in pairs.items():
            if pair.source in here:
                by_partner[pair].add_sent(traffic)
                by_container[pair.source].add_sent(traffic)
            if pair.target in here:
                by_partner[Pair(pair.target, pair.source)].add_received(traffic)
                by_container[pair.target].add_received(traffic)
            ends = (pair.source, traffic.source_address), (pair.target, traffic.target_address)
            ip_of.update((mac, ip) for mac, ip in ends if any(ip))  # zeros mean that it is unknown
        # 2. Describe each container, by its MAC address.
        networks = {mac_bytes(endpoint.mac): endpoint.network for endpoint in self._kernel.veths.endpoints}
        partners = Partners(self._runner.node, self._kernel.path, self._kernel.bridge.mac, here)
        found = {
            mac: ContainerTraffic(
                container=here[mac].container,
                name=name_of(here[mac], self._runner.node, networks.get(mac, SHARED)),
                network=self.totals.name_of(networks.get(mac, SHARED)),
                partners=[],
                **_rates(volume, seconds),
            )
            for mac, volume in by_container.items()
        }
        # 3. Add the busiest partners. The limit applies to all containers together.
        busiest = nlargest(MAX_PARTNERS, by_partner.items(), key=lambda item: _bytes(item[1]))
        for (mac, other), volume in busiest:
            partner = partners.describe(other, ip_of.get(other, bytes(4)), networks.get(mac, SHARED))
            found[mac].partners.append(msgspec.structs.replace(partner, **_rates(volume, seconds)))
        return sorted(found.values(), key=lambda container: (-container.total_bytes, container.name))


def _bytes(volume: Volume) -> int:
    return volume.sent_bytes + volume.received_bytes


def _rates(volume: Volume, seconds: float) -> dict[str, int]:
    return {name: math.ceil(amount / seconds) for name, amount in asdict(volume).items()}
