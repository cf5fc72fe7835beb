"""Calls the RPC subjects of a trace on other hosts."""

from ipaddress import IPv4Address, IPv6Address

from tulle.core.node.rpc import Rpc, Subject
from tulle.errors import UserError
from tulle.mesh.peername import parse_name
from tulle.node.node import Node
from tulle.resources.containers.record import ContainerRecord

QUERY_TIMEOUT = 1.5
"""Seconds for a response for which the host sends no probe packets."""


class TraceRpc:
    """An RPC client for traces, with their short timeout. ``peer`` is a host's peer ID as text."""

    def __init__(self, rpc: Rpc, node: Node) -> None:
        self._rpc, self._node, self.hosts = rpc, node, node.hosts

    def recorded_containers(self) -> list[ContainerRecord]:
        """The gossiped containers, except the outdated records of hosts that have returned to Weave Net."""
        containers = self._node.containers
        return [
            record
            for host in containers.hosts()
            if containers.reports(host)
            for record in containers.of_host(host)
        ]

    def is_on_isolated_network(self, address: IPv4Address | IPv6Address) -> bool:
        networks = self._node.networks
        return networks is not None and any(address in subnet for subnet in networks.subnets)

    async def call[Request, T](
        self, peer: str, subject: Subject[Request, T], request: Request, seconds: float = QUERY_TIMEOUT
    ) -> T:
        """The response of a host. Raises UserError if there is none, with the reason."""
        return await self._rpc.call(parse_name(peer), subject, request, seconds)

    async def try_call[Request, T](
        self, peer: str, subject: Subject[Request, T], request: Request, seconds: float = QUERY_TIMEOUT
    ) -> tuple[T | None, UserError | None]:
        """The response, or None and the error."""
        try:
            return await self.call(peer, subject, request, seconds), None
        except UserError as error:
            return None, error
