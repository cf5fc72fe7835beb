"""Adds up what the containers of this host have exchanged since the daemon started, for the metrics."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import islice

import msgspec
from msgspec.structs import asdict, astuple

from tulle.features.traffic.partners import name_of as container_name_of
from tulle.host.maps.traffic import Pair, PairTraffic
from tulle.networks.endpoints import Change, Endpoint, Endpoints
from tulle.networks.network import Network
from tulle.node.node import Node
from tulle.report.schema import MAX_COUNTED, ContainerReport, ContainerTotals, NetworkTotals

MAX_ENDED = 1000
"""With more removed endpoints than this, their last traffic is read immediately, so they can be forgotten."""


class Volume(msgspec.Struct):
    """What was sent and received, with the fields of ``report.schema.Traffic``."""

    sent_packets: int = 0
    sent_bytes: int = 0
    received_packets: int = 0
    received_bytes: int = 0

    def add_sent(self, traffic: PairTraffic) -> None:
        self.sent_packets += traffic.packets
        self.sent_bytes += traffic.size

    def add_received(self, traffic: PairTraffic) -> None:
        self.received_packets += traffic.packets
        self.received_bytes += traffic.size

    def since(self, earlier: Volume) -> Volume:
        """The growth of each counter; 0 for a counter that is lower, because it was reset."""
        return Volume(
            *(max(0, now - then) for now, then in zip(astuple(self), astuple(earlier), strict=True))
        )

    def add(self, other: Volume) -> None:
        self.sent_packets += other.sent_packets
        self.sent_bytes += other.sent_bytes
        self.received_packets += other.received_packets
        self.received_bytes += other.received_bytes


class TrafficTotals:
    """The cumulative traffic counters by network and by container. They never decrease while a network or
    container exists.
    """

    def __init__(
        self, node: Node, endpoints: Endpoints, shared_network: str, read: Callable[[], None]
    ) -> None:
        """``shared_network``: the name under which the shared network is reported.

        ``read`` fetches new traffic from the kernel, and passes it to ``add``.
        """
        self._node = node
        self._endpoints = endpoints
        self._shared_network = shared_network
        self._read = read
        self._by_network = defaultdict[str, Volume](Volume)
        self._by_veth = defaultdict[str, Volume](Volume)
        self._removed: dict[str, Endpoint] = {}
        """Endpoints that were removed since the last reading, by MAC address."""

    def add(self, new: Mapping[Pair, PairTraffic]) -> None:
        """Add what the kernel has counted since the last call, by source and target MAC address."""
        by_mac = self._removed | {endpoint.mac: endpoint for endpoint in self._endpoints}
        self._removed = {}
        for pair, traffic in new.items():
            if (sender := by_mac.get(pair.source.hex(":"))) is not None:
                self._by_network[self.name_of(sender.network)].add_sent(traffic)
                self._by_veth[sender.veth].add_sent(traffic)
            if (receiver := by_mac.get(pair.target.hex(":"))) is not None:
                self._by_network[self.name_of(receiver.network)].add_received(traffic)
                self._by_veth[receiver.veth].add_received(traffic)
        # Drop the counters of what no longer exists. A removed endpoint's traffic stays in its network's sum.
        for veth in self._by_veth.keys() - {endpoint.veth for endpoint in self._endpoints}:
            del self._by_veth[veth]
        for name in self._by_network.keys() - self._existing():
            del self._by_network[name]

    def _existing(self) -> set[str]:
        """The names of the cluster's networks."""
        networks = self._node.networks.live.values() if self._node.networks else ()
        return {self._shared_network, *(network.name for network in networks)}

    def name_of(self, network: Network) -> str:
        return network.name or self._shared_network

    def by_network(self) -> list[NetworkTotals]:
        """The totals of all networks that exist and have had containers here."""
        used = {self.name_of(endpoint.network) for endpoint in self._endpoints}
        names = sorted((self._by_network.keys() | used) & self._existing())
        return [NetworkTotals(network=name, **asdict(self._by_network[name])) for name in names]

    def by_container(self, rows: Sequence[ContainerReport]) -> list[ContainerTotals]:
        """The totals of each container on each network, for the oldest ``MAX_COUNTED`` endpoints.

        ``rows`` are the status report's rows for all containers, from which the names come.
        """
        row_by_mac = {row.mac: row for row in rows}
        found = defaultdict[tuple[str, str, str], Volume](Volume)
        for endpoint in islice(self._endpoints, MAX_COUNTED):
            row = row_by_mac.get(endpoint.mac)
            if row is not None:
                name = container_name_of(row, self._node, endpoint.network)
                network = self.name_of(endpoint.network)
                found[row.container, name, network].add(self._by_veth[endpoint.veth])
        return [
            ContainerTotals(container=container, name=name, network=network, **asdict(volume))
            for (container, name, network), volume in found.items()
        ]

    def endpoint_changed(self, change: Change) -> None:
        """Remember a removed endpoint until its last traffic is read."""
        if change.after is None and change.before is not None:
            self._removed[change.before.mac] = change.before
            if len(self._removed) > MAX_ENDED:
                self._read()
