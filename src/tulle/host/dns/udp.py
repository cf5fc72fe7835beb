"""DNS over UDP: reads and answers queries.

Clients ignore a reply that does not come from the address that they have asked. So each query is read with
its destination address (``IP_PKTINFO``), which becomes the source of the reply.

A socket that is bound to one address also replies through the interface on which the query arrived. Otherwise
the routing table would send every packet from that address to tulle's bridge, even if the client is on
another bridge.
"""

import functools
import logging
import socket
import struct
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, NamedTuple

from tulle.host.sleeve.event_loop import add_reader
from tulle.host.sockets.socket_buffers import set_buffer_size
from tulle.names.question import HEADER
from tulle.names.resolver import Answers, Verdict

log = logging.getLogger(__name__)

Send = Callable[[bytes], None]
"""Sends the reply to one query."""

Address = tuple[Any, ...]
"""The address of a client in the form of the socket module."""

Forward = Callable[[bytes, Send, Address], bytes | None]
"""Forwards a query that cannot be answered (yet), or returns an error to send immediately."""

PORT = 53
MAX_REPLY_SIZE = 65535
NO_PORT = 1 << 16
"""Above all ports, so that ``deferred_from`` defers no query."""


def address_of(client: Address) -> IPv4Address | IPv6Address:
    """Its IP address, without the interface that the socket module adds to link-local ones."""
    return _parse_address(client[0])


@functools.lru_cache(maxsize=4096)
def _parse_address(text: str) -> IPv4Address | IPv6Address:
    return ip_address(text.partition("%")[0])


@functools.lru_cache(maxsize=4096)
def _packed(text: str) -> bytes:
    return _parse_address(text).packed


_Control = list[tuple[int, int, bytes]]
"""The ancillary data of ``recvmsg``: the query's destination address and interface."""

QUERIES_PER_TURN = 64
"""Queries to answer before the event loop does other work. They take less than a millisecond."""
MAX_QUERY_SIZE = 4096
"""Longer queries are truncated."""
_CONTROL_SIZE = socket.CMSG_SPACE(20)  # for an ``in6_pktinfo``; an ``in_pktinfo`` is smaller
_RECEIVE_BUFFER = 1 << 20
"""Bytes for queries that arrive while the event loop is busy, or while the daemon restarts."""
_SEND_BUFFER = 8 << 20
"""Bytes for replies. Replies to a container that is gone stay in the buffer while ARP fails: for 3 seconds,
and up to 208 KiB for each such container. While the buffer is full, no client gets a reply.
"""

_SO_MEMINFO = 55
_MEMINFO = struct.Struct("=I28xI")  # the first and the ninth value: bytes queued, and drops


class Backlog(NamedTuple):
    """The bytes that wait in a socket, and the number of datagrams that it has ever dropped."""

    size: int
    drops: int


class UdpPort:
    """Answers queries on a bound socket.

    For each query, ``resolver`` returns a reply, which is sent immediately, or else a ``Verdict``. A query
    with any verdict but ``DROP`` goes to ``forward``.

    A query from source port ``deferred_from`` upwards is *deferred*: it goes to ``forward`` even if there is
    a reply. The DNS redirection in containers gives such a port to a query that may be meant for another
    server, as with `dig @SERVER` (``redirect_rules.UNVERIFIED_PORTS``), and ``forward`` checks that.
    """

    def __init__(
        self, bound: socket.socket, resolver: Answers, forward: Forward, deferred_from: int = NO_PORT
    ) -> None:
        enlarge_buffer(bound)
        set_buffer_size(bound, socket.SO_SNDBUF, _SEND_BUFFER)
        bound.setblocking(False)
        if bound.family == socket.AF_INET6:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        else:
            bound.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        self._socket = bound
        self._is_wildcard = bound.getsockname()[0] in ("0.0.0.0", "::")
        self._deferred_from = deferred_from
        self._resolver = resolver
        self._forward = forward
        self._remove_reader: Callable[[], None] | None = None
        self.queries = 0
        self.on_answer: Callable[[Address, bytes], None] | None = None
        """Called with the client and the query, before an immediate reply without an error is sent."""

    def start(self) -> None:
        """Read queries. May be called repeatedly."""
        if self._remove_reader is None:
            self._remove_reader = add_reader(self._socket.fileno(), self._answer)

    def pause(self) -> None:
        """Leave further queries in the socket. Replies can still be sent."""
        if self._remove_reader is not None:
            self._remove_reader()
        self._remove_reader = None

    def close(self) -> None:
        self.pause()
        self._socket.close()

    def backlog(self) -> Backlog:
        return Backlog(
            *_MEMINFO.unpack(self._socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size))
        )

    def _answer(self) -> bool:
        """Handle the queries in the socket. Returns whether one was forwarded.

        ``add_reader`` calls this without a turn of the event loop. A forwarded query needs such a turn.
        """
        has_forwarded = False
        for _ in range(QUERIES_PER_TURN):
            try:
                query, control, _, client = self._socket.recvmsg(MAX_QUERY_SIZE, _CONTROL_SIZE)
            except BlockingIOError:
                break
            except OSError as problem:
                log.debug("receiving DNS queries: %s", problem)
                break
            self.queries += 1
            if self._is_wildcard:
                control = _without_interface(control)
            reply = self._resolver.answer_udp(query, _packed(client[0]))
            is_deferred = client[1] >= self._deferred_from and len(query) >= HEADER  # has a DNS header
            if isinstance(reply, bytes) and not is_deferred:
                if self.on_answer is not None and not reply[3] & 15:  # its RCODE is NOERROR
                    self.on_answer(client, query)
                self._send(control, client, reply)
            elif is_deferred or reply is not Verdict.DROP:
                has_forwarded = True
                send = functools.partial(self._send, control, client)
                if (error := self._forward(query, send, client)) is not None:
                    send(error)
        return has_forwarded

    def _send(self, control: _Control, client: Address, reply: bytes) -> None:
        try:  # noqa: SIM105 - ``suppress`` would add 5 % to the CPU time of a query
            self._socket.sendmsg([reply], control, 0, client)
        except OSError:
            pass  # the client repeats its query


def _without_interface(control: _Control) -> _Control:
    """Zero the ifindex in ``in6_pktinfo`` or ``in_pktinfo``, so that the routing table chooses it.

    The ifindex has four bytes. For IPv6 it follows the address; for IPv4 it comes first.
    """
    return [
        (level, kind, data[:16] + bytes(4) if level == socket.IPPROTO_IPV6 else bytes(4) + data[4:])
        for level, kind, data in control
    ]


def enlarge_buffer(bound: socket.socket) -> None:
    set_buffer_size(bound, socket.SO_RCVBUF, _RECEIVE_BUFFER)
