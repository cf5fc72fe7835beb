"""Responds to the RPCs of a trace about traffic that enters or leaves the container networks on this host.

``external_tracer`` sends them, from the host where the trace was started. Probe packets go only to
containers, directly or through this host's published ports.
"""

import asyncio
import socket
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from tulle.core.kernel import Kernel
from tulle.core.node.rpc import Rpc
from tulle.errors import UserError
from tulle.features.published_ports.controller import PublishedPortsController
from tulle.features.trace import requests
from tulle.features.trace.probes import Probes
from tulle.features.trace.requests import ExitQuery, InterfaceQuery, ReachRequest, ipv4
from tulle.features.trace.sources import ContainerSource, Sources
from tulle.host.firewall.foreign.blocked_traffic import route_to
from tulle.host.firewall.foreign.checkpoints import Traffic
from tulle.host.firewall.foreign.outcome import Counts, losses_between
from tulle.host.maps.egress import Destination
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER, RESOLVER_6
from tulle.host.netlink.requests import FAMILY
from tulle.host.probes import packets
from tulle.host.vxlan.device import KernelPath
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.mesh.peername import format_name
from tulle.networks.ipv6 import in_version
from tulle.networks.mac_address import network_of
from tulle.node.node import Node
from tulle.problems import Code
from tulle.resources.port_forms import Port
from tulle.trace.facts import Dropped, EgressChoice, IngressState, PortAnswer, Replies

_PROBE_TIMEOUT = 1.0


class ExternalProbes:
    """Serves the RPC subjects ``INGRESS``, ``REACH``, ``EXIT`` and ``EGRESS`` of ``requests``."""

    def __init__(
        self,
        rpc: Rpc,
        node: Node,
        kernel: Kernel,
        ports: PublishedPortsController,
        sources: Sources,
        probes: Probes,
        host_reaches: Callable[[IPv4Address], bool],
    ) -> None:
        self._host_reaches = host_reaches  # whether this host's processes reach a container's address
        self._node, self._kernel, self._ports, self._sources = node, kernel, ports, sources
        rpc.serve(requests.INGRESS, self.ingress)
        rpc.serve(requests.REACH, self.reach, limit=probes.limit)  # a semaphore for concurrent calls
        rpc.serve(requests.EXIT, self.exit, limit=probes.limit)
        rpc.serve(requests.EGRESS, self.egress)

    async def egress(self, _: None) -> list[Dropped]:
        """Where containers' connections to external networks have stopped on this host."""
        return await self._dropped(Traffic.EGRESS)

    async def _read_counters(self) -> Counts:
        self._kernel.firewall.diagnosis.check.resume()  # the counting of dropped packets may be paused
        return await self._kernel.firewall.diagnosis.count()

    async def _dropped(
        self, *traffic: Traffic, since: Counts | None = None, version: int = 4
    ) -> list[Dropped]:
        """The packets of these kinds that firewalls have dropped lately.

        ``since``: the counters from before a probe, so that the loss of that probe is noticed too.
        """
        firewall, counts = self._kernel.firewall, await self._read_counters()
        seen = losses_between(since, counts) if since else []
        return [
            Dropped(text=loss.facts, advice=loss.remedy, may_be_intended=loss.code is Code.PACKETS_FILTERED)
            for loss in firewall.diagnosis.losses(*traffic, seen=seen, versions=[version])
        ]

    async def ingress(self, request: tuple[str, str, int]) -> IngressState:
        """Whether an external client could use a published port on this host.

        ``request`` has the client's address, the protocol and the port number. This finds a local address at
        which the port is open for that client, connects to it from this host, and reports what firewalls have
        dropped. The first step that fails is the result's ``problem``.
        """
        client, protocol, number = request
        source = await asyncio.to_thread(_source_for, client)  # this host's address towards the client
        asked = Port(protocol, number)
        covering = [status for status in self._ports.status if status.port.overlaps(asked)]
        if not covering:
            return IngressState(problem="this host does not know it")
        # Of a published range, only some ``parts`` may be open here; ``gaps`` says why the rest is not.
        opened = [status for status in covering if any(part.overlaps(asked) for part in status.parts)]
        if not opened:
            return IngressState(problem=str(covering[0].problem or covering[0].gaps or ""))
        if source is None:  # this host has no route to the client
            return IngressState(containers=len(opened[0].service.targets), has_route=False)
        own = await asyncio.to_thread(all_addresses)
        candidates = [source, *sorted(own, key=lambda address: address.packed)]  # the likeliest comes first
        usable = [
            address for address in candidates if address.version == source.version and _is_external(address)
        ]
        listening = [
            (status, address)
            for address in usable
            for status in opened
            if self._ports.opens(status.port, address)
        ]
        if not listening:
            return IngressState(problem=f"it listens on no address that {client} can reach")
        found, address = listening[0]
        if address.version not in found.ip_versions:
            return IngressState(problem="no backend has an IPv6 address, so IPv6 clients are refused")
        # The port may be open only to some clients, interfaces or local addresses.
        for restriction in self._ports.restrictions_of(asked, [address.version]):
            interface, _ = await asyncio.to_thread(route_to, ip_address(client))
            if not restriction.admits(int(ip_address(client)), interface, int(address)):
                return IngressState(problem=str(restriction))
        answer, dropped = await self._probe_port(address, protocol, number)
        return IngressState(
            containers=len(found.service.targets),
            has_route=True,
            answer=answer,
            conflict=self._ports.conflict(found.service, ip_address(client)),
            dropped=dropped,
        )

    async def _probe_port(
        self, address: IPv4Address | IPv6Address, protocol: str, number: int
    ) -> tuple[PortAnswer, list[Dropped]]:
        """Connect to a published port of this host. Returns its answer, and what firewalls have dropped."""
        before = await self._read_counters()
        answer = await asyncio.to_thread(packets.connect, address, number, protocol == "udp", _PROBE_TIMEOUT)
        dropped = await self._dropped(Traffic.PUBLISHED, version=address.version)
        # The probe itself may have been dropped. It is counted as this host's connection to a container.
        if not dropped and (protocol, answer) == ("tcp", "silent"):
            dropped = await self._dropped(Traffic.HOST, since=before, version=address.version)
        return answer, dropped

    async def reach(self, request: ReachRequest) -> Replies:
        """Send packets to the container at ``address``, as a local process does."""
        target, ipam = ipv4(request.address), self._node.ipam
        if ipam is None or not (target in ipam.config.allocation_range or self._host_reaches(target)):
            raise UserError(f"{target} is not in the range of the containers")
        before, address = await self._read_counters(), in_version(target, request.version)
        pinged, answer = await asyncio.gather(
            asyncio.to_thread(packets.ping_host, address, _PROBE_TIMEOUT),
            asyncio.to_thread(
                packets.connect, address, request.port or packets.DISCARD, request.udp, _PROBE_TIMEOUT
            ),
        )
        dropped = await self._dropped(Traffic.HOST, since=before, version=request.version)
        return Replies(ping=pinged, port=answer, dropped=dropped, version=request.version)

    async def exit(self, query: ExitQuery) -> EgressChoice | None:
        """The gateway that the kernel chooses for packets from ``address`` to ``other``; None without one."""
        path, mesh, source = self._kernel.path, self._node.mesh, await self._sources.at(query.address)
        if not isinstance(source, ContainerSource) or not isinstance(path, KernelPath):
            return None
        gateway_short_id = path.container_maps.egress.gateways.look_up(
            Destination(network_of(source.endpoint.mac), IPv4Network(ipv4(query.other)))
        )
        if gateway_short_id is None:
            return None
        # The container's own route to ``other``: ``route`` is the interface, and ``gateway`` the next hop.
        # Each is "" if there is none.
        inside = await source.interface(InterfaceQuery(address=query.address, other=query.other))
        if inside.route and not inside.gateway:  # the container is directly on that subnet
            return None
        # ``DEFAULT_RESOLVER`` is also the host's address as a default gateway. Another next hop bypasses it.
        if inside.gateway != str(DEFAULT_RESOLVER):
            return EgressChoice(
                bypass=f"it is routed to {inside.gateway}" if inside.route else "it has no route"
            )
        peer = mesh.short_ids.get(gateway_short_id)  # None if the gateway has no usable host
        return EgressChoice() if peer is None else EgressChoice(peer=format_name(peer))


def _source_for(client: str) -> IPv4Address | IPv6Address | None:
    """The address with which this host reaches a client; None if it has no route."""
    address = parse_ip_address(client)
    if address is None:
        raise UserError("this is no address of a client")
    with socket.socket(FAMILY[address.version], socket.SOCK_DGRAM) as unused:  # connecting sends nothing
        if unused.connect_ex((str(address), packets.DISCARD)):
            return None
        source = ip_address(unused.getsockname()[0])
    # These two source addresses mean that the route goes to tulle's bridge, and not to an external client.
    return None if source in (DEFAULT_RESOLVER, RESOLVER_6) else source


def _is_external(address: IPv4Address | IPv6Address) -> bool:
    return not (address.is_loopback or address.is_link_local or address == RESOLVER_6)
