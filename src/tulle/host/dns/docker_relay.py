"""Forwards queries for external names to Docker's resolver in a container: the most common queries of all.

A socket and a task for each query would cost more than Docker's own work. So the queries of a container share
one socket inside it. Each gets a new DNS id, by which its reply is recognized. Random source ports, the usual
protection against forged replies, are not needed, because the resolver is on the loopback.
"""

import asyncio
import logging
import socket
import time
from typing import NamedTuple

from tulle.errors import UserError
from tulle.host.concurrency.tasks import Tasks
from tulle.host.containers import netns_lookup
from tulle.host.dns.container_resolvers import DOCKER_RESOLVER
from tulle.host.dns.original_destination import unredirected_socket
from tulle.host.dns.udp import MAX_REPLY_SIZE, PORT, Address, Forward, Send, enlarge_buffer
from tulle.names.question import HEADER, answer_to, question_name
from tulle.networks.endpoints import Container

log = logging.getLogger(__name__)

MAX_PENDING = 1024
"""Limit for the pending queries of one container. Docker's resolver has the same limit (``maxConcurrent`` in
moby 28's libnetwork/resolver.go).
"""
TIMEOUT = 15.0
"""Seconds after which a query is forgotten. Docker tries up to three servers, for 4 seconds each
(``maxExtDNS`` and ``extIOTimeout`` in the same file)."""

_SWEEP_INTERVAL = 1.0
"""Seconds between two checks for old queries and unused sockets."""
_BATCH = 32
"""Replies to pass on before the event loop continues."""
_IDS = 1 << 16


class _Pending(NamedTuple):
    query: bytes
    send: Send
    client: Address
    since: float


class _Channel:
    """The pending queries of one container by their new id, oldest first, and its socket once it is open."""

    def __init__(self, container: Container) -> None:
        self.container = container
        self.socket: socket.socket | None = None
        self.pending: dict[bytes, _Pending] = {}
        self.had_query = True  # since ``_serve`` last checked
        self._last_id = 0

    def add(self, pending: _Pending) -> bytes:
        """Returns its new id."""
        self.had_query = True
        while True:
            self._last_id = (self._last_id + 1) % _IDS
            if (new_id := self._last_id.to_bytes(2)) not in self.pending:
                self.pending[new_id] = pending
                return new_id


class DockerRelay:
    """Has one ``_Channel`` for each container with recent queries. ``fallback`` is the regular, slower
    forwarding. It gets the queries beyond ``MAX_PENDING``, and those of a socket that has failed.
    """

    def __init__(self, fallback: Forward) -> None:
        self._fallback = fallback
        self._channels: dict[Container, _Channel] = {}
        self._tasks = Tasks()

    @property
    def is_idle(self) -> bool:
        return not any(channel.pending for channel in self._channels.values())

    def forward(self, container: Container, query: bytes, send: Send, client: Address) -> bytes | None:
        """Forward a container's query; ``send`` gets the reply. Returns an error to send now, or None."""
        channel = self._channels.get(container)
        if channel is None:
            channel = self._channels[container] = _Channel(container)
            self._tasks.spawn(self._serve(channel))
        if len(channel.pending) >= MAX_PENDING:
            return self._fallback(query, send, client)
        self._send(channel, channel.add(_Pending(query, send, client, time.monotonic())), query)
        return None

    async def stop(self) -> None:
        for channel in self._channels.values():
            channel.pending.clear()
        await self._tasks.stop()

    async def _serve(self, channel: _Channel) -> None:
        """Open the channel's socket, forget its old queries, and close it as soon as it is unused.

        An open socket would keep an exited container's namespace alive.
        """
        try:
            channel.socket = await netns_lookup.run_inside(channel.container, _connect)
            asyncio.get_running_loop().add_reader(channel.socket, self._receive, channel, channel.socket)
            for new_id, pending in list(channel.pending.items()):
                self._send(channel, new_id, pending.query)
            while channel.had_query or channel.pending:
                channel.had_query = False
                await asyncio.sleep(_SWEEP_INTERVAL)
                oldest = time.monotonic() - TIMEOUT
                channel.pending = {key: kept for key, kept in channel.pending.items() if kept.since > oldest}
        except (OSError, UserError) as error:
            log.debug("Docker's resolver cannot be asked: %s", error)
        finally:
            self._close(channel)

    def _send(self, channel: _Channel, new_id: bytes, query: bytes) -> None:
        """Send a pending query under its new id. If the socket is not open yet, ``_serve`` sends it later."""
        try:
            if channel.socket is not None:
                channel.socket.send(new_id + query[2:])  # the id is the first two bytes of a DNS message
        except OSError:  # for example while Docker restarts
            self._close(channel)

    def _receive(self, channel: _Channel, ours: socket.socket) -> None:
        for _ in range(_BATCH):
            try:
                reply = ours.recv(MAX_REPLY_SIZE)
            except BlockingIOError:
                return
            except OSError:
                self._close(channel)
                return
            new_id = reply[:2]
            pending = channel.pending.get(new_id)
            if pending is not None and _is_reply(reply, pending.query):
                del channel.pending[new_id]
                pending.send(answer_to(pending.query, reply))  # restores the client's id
            if not channel.pending:
                return

    def _close(self, channel: _Channel) -> None:
        """Close the channel. Its pending queries go to the fallback, which can send the client an error."""
        if self._channels.get(channel.container) is channel:
            del self._channels[channel.container]
        if channel.socket is not None:
            asyncio.get_running_loop().remove_reader(channel.socket)
            channel.socket.close()
        channel.socket = None
        unanswered, channel.pending = channel.pending, {}
        for query, send, client, _ in unanswered.values():
            if (error := self._fallback(query, send, client)) is not None:
                send(error)


def _connect() -> socket.socket:
    """A socket to Docker's resolver that tulle's DNS redirection ignores. Run this inside the container."""
    made = unredirected_socket(version=4, kind=socket.SOCK_DGRAM)
    try:
        enlarge_buffer(made)
        made.connect((str(DOCKER_RESOLVER), PORT))
    except OSError:
        made.close()
        raise
    return made


def _is_reply(reply: bytes, query: bytes) -> bool:
    """Whether the reply has the query's question, or none, like some errors.

    The id alone is not enough, because a late reply can have the id of a newer query.
    """
    end = query.find(0, HEADER) + 5  # after the name's last byte, the type and the class
    if reply[HEADER:end] == query[HEADER:end]:
        return True
    return len(reply) >= HEADER and question_name(reply) in (b"", question_name(query))
