"""Forwards DNS queries to the host's own DNS servers.

The servers are tried in the order of the host's resolv.conf, because the first may know names that the others
do not. If a server does not answer within NEXT_AFTER, the next one is queried as well, and the first useful
reply is used. A server that did not answer is tried last for some time.
"""

import itertools
import logging
import time
from collections import deque
from collections.abc import Callable, Iterable
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Protocol

import dns.message
import dns.rcode
import dns.rdatatype

from tulle.host.dns.exchange import USEFUL_RCODES, Exchange
from tulle.host.dns.fair_queue import FairQueue, HoldingQueue
from tulle.host.dns.resolv_conf import ResolvConf, ResolvConfFile
from tulle.host.dns.udp import PORT
from tulle.names.question import answer_to, bare_error
from tulle.networks.endpoints import Container, Endpoint

log = logging.getLogger(__name__)

NEXT_AFTER = 1.0
"""Seconds without a reply after which the next server is queried, too."""

ROUNDS = 2
"""Queries to each server, because datagrams get lost."""

AVOIDED_FOR = 30.0
"""Seconds for which a server that did not answer is tried last."""

_RCODE_BYTE, _RCODE_BITS = 3, 0x0F  # the response code's place in a DNS header

_ROOT_SERVERS = dns.message.make_query(".", dns.rdatatype.NS).to_wire()
"""A query that every server can answer."""


class Gateway(Protocol):
    """Resolves names in place of the host's servers, for containers that use an internet gateway."""

    def may_apply(self, container: Container) -> bool:
        """A quick test: if it is false, ``forward`` need not be called."""

    async def forward(
        self, client: Endpoint, server: IPv4Address | IPv6Address | None, query: bytes, tcp: bool
    ) -> bytes | None:
        """The gateway's reply to a query that ``client`` has addressed to ``server`` (None: to the host's
        servers). Returns None if the gateway does not apply, and the caller should ask that server.
        """


class Upstream:
    """The servers in the host's resolv.conf, which may change at any time.

    ``timeout`` is the limit for one query in seconds; ``is_self`` returns whether an address belongs to
    tulle's own server, which is skipped.

    This object also owns the two queues that all of the daemon's DNS ports share: ``held`` for queries that
    may have to wait until this host knows more names, and ``queue`` for all others that are forwarded.
    """

    def __init__(
        self, resolv_conf: Path, timeout: float, is_self: Callable[[str], bool], port: int = PORT
    ) -> None:
        self.queue, self.held = FairQueue(), HoldingQueue()
        self.gateway: Gateway | None = None
        self.path = resolv_conf
        self._file = ResolvConfFile(resolv_conf)
        self._timeout = timeout
        self._is_self = is_self
        self.port = port
        self._avoided_until: dict[str, float] = {}  # the servers that are tried last
        self._logged_as_silent: set[str] = set()  # unlike an avoidance, this lasts until the server replies
        self._last_reply: dict[str, float] = {}  # the time of each server's last useful reply
        self._rotations = itertools.count()

    @property
    def is_idle(self) -> bool:
        return self.queue.is_idle and self.held.is_idle

    async def stop(self) -> None:
        await self.queue.stop()
        await self.held.stop()

    def servers(self) -> list[str]:
        """The addresses, in the order of the next queries."""
        return self._in_order(self._file.current())

    def names(self, address: str) -> bool:
        """Whether the host's resolv.conf lists this address. Unlike in ``servers``, it can be tulle's own."""
        return address in self._file.current().servers

    @property
    def is_silent(self) -> bool:
        """Whether all servers are avoided, because they did not answer. Unlike ``silent``, it asks none."""
        return all(server in self._avoided_until for server in self.servers())

    def _in_order(self, config: ResolvConf) -> list[str]:
        """The servers except tulle's own, with the avoided servers last. Drops expired avoidances."""
        now = time.monotonic()
        self._avoided_until = {server: until for server, until in self._avoided_until.items() if until > now}
        servers = [server for server in config.servers if not self._is_self(server)]
        return sorted(servers, key=self._avoided_until.__contains__)

    def _next_servers(self, config: ResolvConf) -> list[str]:
        """All servers. With the option ``rotate``, each call begins with the next server, but avoided
        servers stay last.
        """
        servers = self._in_order(config)
        if servers and "rotate" in config.options:
            first = next(self._rotations) % len(servers)
            servers = sorted([*servers[first:], *servers[:first]], key=self._avoided_until.__contains__)
        return servers

    def gateway_for(self, client: Endpoint | None) -> Gateway | None:
        """The ``gateway``, if it may apply to this client."""
        gateway = self.gateway
        return gateway if gateway is not None and client and gateway.may_apply(client.container) else None

    async def forward(self, query: bytes, tcp: bool, client: Endpoint | None = None) -> bytes:
        """The reply to a valid query, or an error. ``tcp``: the client can receive long replies."""
        gateway = self.gateway_for(client)
        if client and gateway and (relayed := await gateway.forward(client, None, query, tcp)):
            return relayed
        config = self._file.current()
        reply = await self._race(self._next_servers(config), query, tcp, config)
        return bare_error(query, dns.rcode.SERVFAIL) if reply is None else answer_to(query, reply)

    async def silent(self, seconds: float) -> list[str]:
        """Test the servers. Returns all of them if none replies within ``seconds``, and otherwise an empty
        list.
        """
        servers, deadline = self.servers(), time.monotonic() + seconds
        over_tcp = self._file.current().over_tcp
        with Exchange(_ROOT_SERVERS, self.port, tcp=False, over_tcp=over_tcp) as exchange:
            for server in servers:
                exchange.ask(server)
            for _ in servers:
                _, reply = await exchange.next(deadline)  # None: unreachable, or the deadline has passed
                if reply is not None:
                    return []
        return servers

    async def _race(self, servers: list[str], query: bytes, tcp: bool, config: ResolvConf) -> bytes | None:
        """Query one server after another, and return the first reply that says NOERROR or NXDOMAIN.

        Without such a reply, return the last error reply; None if no server has replied. ``tcp`` is about the
        client, as in ``forward``. Whether the servers are asked only over TCP is an option in ``config``.
        """
        started = time.monotonic()
        deadline = started + max(self._timeout, config.timeout)
        to_ask = deque(servers * ROUNDS)
        error_reply = None
        with Exchange(query, self.port, tcp, config.over_tcp) as exchange:
            # ``exchange.asked`` has the servers that were asked, and have not replied yet.
            while (to_ask or exchange.asked) and (now := time.monotonic()) < deadline:
                if to_ask:
                    exchange.ask(to_ask.popleft())
                wait_until = min(deadline, now + NEXT_AFTER) if to_ask else deadline
                server, reply = await exchange.next(wait_until)
                if not server:  # no attempt has ended in that time
                    continue
                if reply is None:  # the server is unreachable
                    self._avoid(server)
                elif (reply[_RCODE_BYTE] & _RCODE_BITS) in USEFUL_RCODES:
                    self._answered(server)
                    self._avoid_slow(exchange.asked, started)
                    return reply
                else:
                    error_reply = reply
                to_ask = deque(other for other in to_ask if other != server)  # it has failed: no retry
            self._avoid_slow(exchange.asked, started)
        return error_reply

    def _avoid_slow(self, asked: Iterable[str], since: float) -> None:
        """Try the ``asked`` servers last, if their query began (``since``) at least ``NEXT_AFTER`` ago.

        A server that has answered another query in that time is spared, because some names just take long.
        """
        if time.monotonic() - since >= NEXT_AFTER:
            for server in asked:
                if self._last_reply.get(server, 0) < since:
                    self._avoid(server)

    def _avoid(self, server: str) -> None:
        self._avoided_until[server] = time.monotonic() + AVOIDED_FOR
        if server not in self._logged_as_silent:
            self._logged_as_silent.add(server)
            log.warning("DNS server %s does not answer; the others are tried first", server)

    def _answered(self, server: str) -> None:
        self._last_reply[server] = time.monotonic()
        self._avoided_until.pop(server, None)
        if server in self._logged_as_silent:
            self._logged_as_silent.discard(server)
            log.info("DNS server %s answers again", server)
