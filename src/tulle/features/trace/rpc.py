"""Calls the RPC subjects ``trace-*`` of other hosts, and decodes their replies."""

from typing import TypeVar

from tulle.core.node.rpc import Rpc, Subject
from tulle.errors import UserError
from tulle.mesh.peername import parse_name
from tulle.node.hosts import Hosts

T = TypeVar("T")

QUERY_TIMEOUT = 1.5
"""Seconds for a response for which the host sends no probe packets."""


class TraceRpc:
    """An RPC client for traces, with their short timeout. ``peer`` is a host's peer ID as text, and ``kind``
    the type of the response.
    """

    def __init__(self, rpc: Rpc, hosts: Hosts) -> None:
        self._rpc, self.hosts = rpc, hosts

    async def call(
        self, peer: str, subject: str, body: object, kind: type[T], seconds: float = QUERY_TIMEOUT
    ) -> T:
        """The response of a host. Raises UserError if there is none, with the reason."""
        return await self._rpc.call(
            parse_name(peer), Subject(f"trace-{subject}", object, kind), body, seconds
        )

    async def try_call(
        self, peer: str, subject: str, body: object, kind: type[T], seconds: float = QUERY_TIMEOUT
    ) -> tuple[T | None, UserError | None]:
        """The response, or None and the error."""
        try:
            return await self.call(peer, subject, body, kind, seconds), None
        except UserError as error:
            return None, error
