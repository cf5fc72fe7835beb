"""Sends one DNS query to other servers, and receives the replies.

Query and reply are forwarded unchanged except for the id. Each attempt has a random id and a random port, and
accepts a reply only from that server, with that id and question. So a forged reply has to guess the id and
the port.

An attempt over UDP is only a socket and a callback, because a task for each takes several times as long.
"""

import asyncio
import logging
import secrets
import socket
from collections import deque
from collections.abc import Collection
from typing import Self

import dns.rcode

from tulle.host.dns.udp import MAX_REPLY_SIZE
from tulle.names.question import HEADER, parse, truncate

log = logging.getLogger(__name__)

USEFUL_RCODES = (int(dns.rcode.NOERROR), int(dns.rcode.NXDOMAIN))
"""The response codes that answer a question. With any other code, the server has failed or refused."""
# A DNS header begins with the id (bytes 0 and 1), the flags (2 and 3), and the number of questions (4 and 5).
_RESPONSE, _TRUNCATED = 0x80, 0x02  # flags in byte 2
_RCODE_BITS = 0x0F  # in byte 3


class Exchange:
    """The attempts for one query. ``ask`` starts an attempt, and ``next`` waits for the result of any.

    ``port`` is the servers' port. ``tcp``: the client has asked over TCP, so it accepts long replies, and an
    attempt with a truncated reply is repeated over TCP. ``over_tcp``: ask the servers only over TCP (the
    option ``use-vc`` in resolv.conf).
    """

    def __init__(self, query: bytes, port: int, tcp: bool, over_tcp: bool) -> None:
        self._query, self._port, self._allows_long_replies, self._over_tcp = query, port, tcp, over_tcp
        question = parse(query)
        self._section = question.section.lower()  # a reply must repeat this question section
        self._size = question.size  # the longest reply that the client accepts over UDP
        self._loop = asyncio.get_running_loop()
        self._sockets: dict[socket.socket, str] = {}  # the attempts over UDP, with their servers
        self._tasks: dict[asyncio.Task[None], str] = {}  # the attempts over TCP
        self._replies: deque[tuple[str, bytes | None]] = deque()  # the results for ``next``
        self._arrival: asyncio.Future[None] | None = None  # wakes ``next``

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for udp_socket in list(self._sockets):
            self._close(udp_socket)
        for task in self._tasks:
            task.cancel()

    @property
    def asked(self) -> Collection[str]:
        """The servers that have not replied yet."""
        return [*self._sockets.values(), *self._tasks.values()]

    def ask(self, server: str) -> None:
        sent = secrets.token_bytes(2) + self._query[2:]  # the query with a random id
        if self._over_tcp:
            self._ask_over_tcp(server, sent)
            return
        family = socket.AF_INET6 if ":" in server else socket.AF_INET
        udp_socket = None
        try:
            udp_socket = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            udp_socket.connect((server, self._port))
            udp_socket.send(sent)
        except OSError as problem:
            if udp_socket is not None:
                udp_socket.close()
            self._add(server, None, problem)
            return
        self._sockets[udp_socket] = server
        self._loop.add_reader(udp_socket, self._receive, udp_socket, sent)

    async def next(self, until: float) -> tuple[str, bytes | None]:
        """Wait for the next result: a server and its reply, which is None if the server is unreachable.

        Returns ("", None) if there is no result by ``until``, a time on the monotonic clock.
        """
        if not self._replies:
            arrival = self._arrival = self._loop.create_future()
            timer = self._loop.call_at(until, self._wake)
            try:
                await arrival
            finally:
                timer.cancel()
        return self._replies.popleft() if self._replies else ("", None)

    def _receive(self, udp_socket: socket.socket, sent: bytes) -> None:
        """Read a datagram. A reply or an error ends the attempt, and any other datagram is ignored."""
        reply, problem = None, None
        try:
            reply = udp_socket.recv(MAX_REPLY_SIZE)
        except BlockingIOError:
            return
        except OSError as error:
            problem = error
        if reply is not None and not is_reply(reply, sent, self._section):
            return
        server = self._close(udp_socket)
        if reply is not None and self._allows_long_replies and reply[2] & _TRUNCATED:
            self._ask_over_tcp(server, sent)
        else:
            self._add(server, reply, problem)

    def _close(self, udp_socket: socket.socket) -> str:
        """End an attempt over UDP. Returns its server."""
        self._loop.remove_reader(udp_socket)
        udp_socket.close()
        return self._sockets.pop(udp_socket)

    def _ask_over_tcp(self, server: str, sent: bytes) -> None:
        async def ask() -> None:
            reply, problem = None, None
            try:
                reply = await _over_tcp(server, self._port, sent, self._section)
            except (OSError, EOFError) as error:
                problem = error
            del self._tasks[task]
            if reply is not None and not self._allows_long_replies:
                reply = truncate(reply, self._size)
            self._add(server, reply, problem)

        task = self._loop.create_task(ask())
        self._tasks[task] = server

    def _add(self, server: str, reply: bytes | None, problem: Exception | None) -> None:
        """Queue the result of an attempt for ``next``."""
        if problem is not None:
            log.debug("DNS server %s: %s", server, problem)
        self._replies.append((server, reply))
        self._wake()

    def _wake(self) -> None:
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)


def is_reply(data: bytes, sent: bytes, section: bytes) -> bool:
    """Whether ``data`` is the reply to ``sent``, whose question section is ``section`` (lower case).

    A reply without a question is accepted only if it is an error, such as REFUSED.
    """
    if len(data) < HEADER or data[:2] != sent[:2] or not data[2] & _RESPONSE:
        return False
    if data[4:6] == b"\0\0":  # no question
        return (data[3] & _RCODE_BITS) not in USEFUL_RCODES
    return data[4:6] == b"\0\1" and data[HEADER : HEADER + len(section)].lower() == section


async def _over_tcp(server: str, port: int, sent: bytes, section: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(server, port)
    try:
        writer.write(len(sent).to_bytes(2, "big") + sent)
        reply = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
    finally:
        writer.close()
    if not is_reply(reply, sent, section):
        raise ConnectionError("the reply over TCP is to something else")
    return reply
