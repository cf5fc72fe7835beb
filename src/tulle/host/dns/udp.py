"""DNS over UDP: reads and answers queries in batches."""

import asyncio
import functools
import logging
import socket
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

from tulle.host.dns.datagrams import COUNT, Client, Datagrams
from tulle.names.resolver import Answers, Verdict

log = logging.getLogger(__name__)

Send = Callable[[bytes], None]
"""Sends the reply to one query."""

Address = tuple[Any, ...]
"""The address of a client in the form of the socket module."""

Forward = Callable[[bytes, Send, Address], bytes | None]
"""Forwards a query that cannot be answered (yet), or returns an error to send immediately."""


def address_of(client: Address) -> IPv4Address | IPv6Address:
    """Its IP address, without the interface that the socket module adds to link-local ones."""
    return ip_address(client[0].partition("%")[0])


_BATCHES = 4
_RECEIVE_BUFFER = 1 << 20
"""Bytes for queries that arrive while the event loop is busy."""

_SO_RCVBUFFORCE = 33


class UdpPort:
    """Answers queries on a bound socket. ``forward`` gets those that are not answered here."""

    def __init__(self, bound: socket.socket, resolver: Answers, forward: Forward) -> None:
        _enlarge_buffer(bound)
        self._datagrams = Datagrams(bound)
        self._resolver = resolver
        self._forward = forward
        self.queries = 0

    def start(self) -> None:
        """Start answering."""
        asyncio.get_running_loop().add_reader(self._datagrams.fileno(), self._answer)

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._datagrams.fileno())
        self._datagrams.close()

    def _answer(self) -> None:
        """Answer waiting queries, for less than a millisecond before the event loop continues."""
        try:
            for _ in range(_BATCHES):
                served = self._datagrams.serve(self._resolver.answer_udp, self._not_answered)
                self.queries += served
                if served < COUNT:
                    return
        except OSError as problem:
            log.debug("receiving DNS queries: %s", problem)

    def _not_answered(self, query: bytes, verdict: Any, client: Client) -> bytes | None:
        if verdict is Verdict.DROP:
            return None
        return self._forward(query, functools.partial(self._datagrams.send, client=client), client.address)


def _enlarge_buffer(bound: socket.socket) -> None:
    try:
        bound.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _RECEIVE_BUFFER)
    except PermissionError:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
