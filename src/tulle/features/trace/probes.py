"""Responds to the RPCs of a trace about this host's containers: inspects them, and sends packets from them.

Each request specifies an ``address`` on this host, whose container is the ``Source`` of the probes. Probes
are only sent to other containers, and from a pod to its node and to the API server. DNS queries go to the
container's resolver and to the host's upstream servers.
"""

import asyncio
import os
from ipaddress import IPv4Address, ip_address
from urllib.parse import urlsplit

import msgspec

from tulle.core.dns.schema import DnsService
from tulle.core.kernel import Kernel
from tulle.core.node.rpc import Rpc
from tulle.errors import UserError
from tulle.features.trace import requests
from tulle.features.trace.requests import InterfaceQuery, NameQuery, SendRequest, WatchRequest, ipv4
from tulle.features.trace.sources import Source, Sources
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.dns.server import DnsServer
from tulle.host.firewall.foreign.drops import find_drops
from tulle.host.probes import packets, sightings
from tulle.names.hostname import of_container
from tulle.networks.ipv6 import in_version, with_prefix
from tulle.node.node import Node
from tulle.trace.facts import DnsAnswer, Interface, PortAnswer, Replies, Sightings

MAX_CONCURRENT = 8
"""The limit of requests that are handled concurrently, because most need threads."""
PING_TIMEOUT = 1.0
"""Seconds to wait for the reply to a ping, once the other end is known to be reachable."""
UPSTREAM_SECONDS = 1.0
"""Seconds in which this host's upstream DNS servers must answer."""


class Probes:
    """Serves the ``trace-...`` RPC subjects that enter a local container's network namespace."""

    def __init__(
        self,
        rpc: Rpc,
        node: Node,
        kernel: Kernel,
        sources: Sources,
        dns: DnsService | None,
        dns_server: DnsServer | None,
    ) -> None:
        self._node = node
        self._kernel = kernel
        self._sources = sources
        self._dns = dns
        self._dns_server = dns_server
        self.limit = asyncio.Semaphore(MAX_CONCURRENT)  # ``external_probes`` shares it
        rpc.serve(requests.INTERFACE, self.interface, self.limit)
        rpc.serve(requests.SEND, self.send, self.limit)
        rpc.serve(requests.NAMES, self.names, self.limit)
        rpc.serve(requests.WATCH, self.watch, self.limit)

    async def interface(self, query: InterfaceQuery) -> Interface:
        """The state of a container's interface, or of the bridge if the host itself has the address."""
        return await (await self._sources.at(query.address)).interface(query)

    async def send(self, request: SendRequest) -> Replies:
        """Ping another container, and try its port. Raises UserError if the target is not a container.

        These probes use the IP version ``request.version``. ``request.ipv6`` adds a ping over IPv6.
        """
        source, target = await self._sources.at(request.address), ipv4(request.other)
        await self._require_container(source, target)
        interface = await source.interface(InterfaceQuery(address=request.address, other=request.other))
        mtu = interface.mtu  # the size of the largest ping
        if not request.ipv6:
            return await _ping_and_try_port(source, request, mtu)
        replies, over_ipv6 = await asyncio.gather(
            _ping_and_try_port(source, request, mtu), source.run(lambda: _answers_ipv6(target))
        )
        return msgspec.structs.replace(replies, ipv6=over_ipv6)

    async def _require_container(self, source: Source, target: IPv4Address) -> None:
        """Raise UserError unless the target is in a container subnet: hosts must not probe anything else."""
        ipam = self._node.ipam
        ranges = [*source.ranges, *([ipam.config.allocation_range] if ipam is not None else [])]
        if not (any(target in subnet for subnet in ranges) or await self._sources.is_node_address(target)):
            raise UserError(f"{target} is not an address of a container")

    async def names(self, query: NameQuery) -> DnsAnswer:
        """Look up a name as the container would, and ask the DNS servers of this host whether they work."""
        names, server = self._node.names, self._dns_server
        if names is None or server is None or self._dns is None:
            return DnsAnswer()  # DNS is turned off
        source = await self._sources.at(query.address)
        resolver = source.resolver(server) or str(self._dns.address)
        full_name = of_container(query.name, names.domain)
        silent, found = await asyncio.gather(
            server.upstream.silent(UPSTREAM_SECONDS),  # all upstream servers if none answers; otherwise empty
            source.run(lambda: packets.look_up(resolver, full_name, query.seconds)),
        )
        return DnsAnswer(server=resolver, answered=found is not None, addresses=found or [], silent=silent)

    async def watch(self, request: WatchRequest) -> Sightings:
        """Watch for packets between the two addresses, in the container and on this host."""
        address, other = ipv4(request.address), ipv4(request.other)
        source = await self._sources.at(request.address)

        def capture() -> set[sightings.Sighting]:
            return sightings.watch(address, other, request.seconds, request.version)

        def drops() -> list[str]:
            """The firewall chains that may be dropping packets."""
            return find_drops(request.seconds)

        inside, on_host, container_drops, host_drops = await asyncio.gather(
            source.run(capture), run_in_new_thread(capture), source.run(drops), run_in_new_thread(drops)
        )
        devices = self._kernel.path.names
        # The capture points on the host, by interface name. "port" is the host-side veth, or the bridge.
        places = {devices.vxlan: "tunnel", devices.tap: "tunnel", source.host_side: "port"}
        if source.is_host:  # then both captures ran on the host, and saw all its interfaces
            inside, container_drops = {packet for packet in inside if packet.interface in places}, []
        seen = {(packet.source, places[packet.interface]) for packet in on_host if packet.interface in places}
        seen |= {(packet.source, "container") for packet in inside}
        return Sightings(
            sent=sorted(location for sender, location in seen if sender == address),
            received=sorted(location for sender, location in seen if sender == other),
            rules=container_drops,
            host_rules=host_drops,
            version=request.version,
        )


async def _ping_and_try_port(source: Source, request: SendRequest, mtu: int) -> Replies:
    """Ping the other end and try its port, concurrently, because a container may answer only one probe."""
    pinging = asyncio.ensure_future(_ping(source, request, mtu))
    # Without a port, a quick reply to the ping is enough. Otherwise try TCP to the discard port too, because
    # the container may just ignore pings.
    if request.port is None:
        await asyncio.wait([pinging], timeout=request.seconds / 4)
    is_enough = request.port is None and pinging.done() and pinging.result().answered
    port_answer: PortAnswer = "" if is_enough else await _try_port(source, request)  # "": not tried
    port_has_answered = port_answer in ("open", "closed")
    if port_has_answered:  # the other end is reachable, so do not wait long for the ping
        await asyncio.wait([pinging], timeout=PING_TIMEOUT)
    ping_timed_out = port_has_answered and not pinging.done()
    found = packets.Pinged(answered=False) if ping_timed_out else await pinging
    pinging.cancel()
    return Replies(
        ping=found.answered,
        error=found.error,
        sent=found.sent,
        lost=found.lost,
        size=found.size,
        full_size=mtu,
        port=port_answer,
        version=request.version,
    )


async def _ping(source: Source, request: SendRequest, mtu: int) -> packets.Pinged:
    target = in_version(ipv4(request.other), request.version)
    return await source.run(lambda: packets.ping(target, mtu, request.seconds))


async def _try_port(source: Source, request: SendRequest) -> PortAnswer:
    """Connect to the other end's port, or with ``via_service`` to the ClusterIP of Kubernetes' API server."""
    target, port = in_version(ipv4(request.other), request.version), request.port or packets.DISCARD
    if request.via_service and (service := api_service()):
        cluster_ip, port = service
        target = ip_address(cluster_ip)
    udp = request.udp and request.port is not None
    return await source.run(lambda: packets.connect(target, port, udp, request.seconds / 2))


def api_service() -> tuple[str, int] | None:
    """The ClusterIP and port of Kubernetes' API server, which kubelet gives to each pod."""
    url = urlsplit(os.environ.get("KUBERNETES_PORT", ""))
    return (url.hostname, url.port) if url.hostname and url.port else None


def _answers_ipv6(target: IPv4Address) -> bool:
    """Whether the container with this address answers over IPv6; one packet may get lost."""
    return any(packets.ping_host(with_prefix(target), PING_TIMEOUT) for _ in range(2))
