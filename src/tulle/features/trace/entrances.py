"""Answers what this host knows about ways from and to addresses outside, for traces that any host makes.

Packets are only sent to containers.
"""

import asyncio
import socket
from ipaddress import IPv4Address, IPv4Network

import msgspec

from tulle.core.kernel import Kernel
from tulle.core.node.rpc import Rpc
from tulle.errors import UserError
from tulle.features.ingress.controller import IngressController
from tulle.features.trace.probes import Probe, Probes
from tulle.host.containers.bridge import DEFAULT_RESOLVER, RESOLVER_6
from tulle.host.maps.egress import Destination
from tulle.host.netlink.requests import FAMILY
from tulle.host.probes import packets
from tulle.host.vxlan.device import KernelPath
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.mesh.peername import format_name
from tulle.networks.mac_address import network_of
from tulle.node.node import Node
from tulle.resources.ingress import Port
from tulle.trace.facts import Answers, Entrance, Exit

_LOOPBACK = IPv4Address("127.0.0.1")
_SECONDS = 1.0


class Entrances:
    """Implements the subjects ``trace-entrance``, ``trace-reach`` and ``trace-exit`` of questions."""

    def __init__(
        self, rpc: Rpc, node: Node, kernel: Kernel, publishing: IngressController, probes: Probes
    ) -> None:
        self._node, self._kernel, self._publishing, self._probes = node, kernel, publishing, probes
        rpc.serve("trace-entrance", self.entrance)
        rpc.serve("trace-reach", probes.limited(self.reach))
        rpc.serve("trace-exit", probes.limited(self.exit))

    async def entrance(self, body: object) -> Entrance:
        """A published port here, for a client with this address."""
        client, protocol, number = msgspec.convert(body, tuple[str, str, int])
        found = next(
            (
                port_status
                for port_status in self._publishing.status
                if port_status.port == Port(protocol, number)
            ),
            None,
        )
        if found is None or found.problem:
            return Entrance(problem=found.problem if found is not None else "this host does not know it")
        return Entrance(
            containers=len(found.service.targets),
            has_route=await asyncio.to_thread(_has_route, client),
            answer=await asyncio.to_thread(packets.connect, _LOOPBACK, number, protocol == "udp", _SECONDS),
        )

    async def reach(self, probe: Probe) -> Answers:
        """Send packets to the container at ``address``, as a program of this host does."""
        target, ipam = IPv4Address(probe.address), self._node.ipam
        if ipam is None or target not in ipam.config.allocation_range:
            raise UserError(f"{target} is not in the range of the containers")
        pinged, answer = await asyncio.gather(
            asyncio.to_thread(packets.ping_host, target, _SECONDS),
            asyncio.to_thread(packets.connect, target, probe.port or packets.DISCARD, probe.udp, _SECONDS),
        )
        return Answers(ping=pinged, port=answer)

    async def exit(self, probe: Probe) -> Exit | None:
        """The gateway that the kernel chooses for a container's packets; None if there is none for them."""
        path, mesh, endpoint = self._kernel.path, self._node.mesh, self._probes.at(probe.address)
        if endpoint is None or not isinstance(path, KernelPath):
            return None
        chosen = path.ways.gateways.look_up(Destination(network_of(endpoint.mac), IPv4Network(probe.other)))
        if chosen is None:
            return None
        inside = await self._probes.interface(probe)
        if inside.route and not inside.gateway:  # it is on that subnet itself
            return None
        if inside.gateway != str(DEFAULT_RESOLVER):
            return Exit(bypass=f"its route leads to {inside.gateway}" if inside.route else "it has no route")
        peer = mesh.short_ids.get(chosen)
        return Exit() if peer is None else Exit(peer=format_name(peer))


def _has_route(client: str) -> bool:
    address = parse_ip_address(client)
    if address is None:
        raise UserError("this is no address of a client")
    with socket.socket(FAMILY[address.version], socket.SOCK_DGRAM) as unused:  # connecting sends nothing
        is_routed = unused.connect_ex((str(address), packets.DISCARD)) == 0
        return is_routed and unused.getsockname()[0] != str(RESOLVER_6)  # whose table leads to the bridge
