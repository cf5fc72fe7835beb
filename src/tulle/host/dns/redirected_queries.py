"""Answers redirected DNS queries, or forwards them to the server that was asked.

Rules in each container (``redirect_rules``) send its queries to this module's port. A query that tulle cannot
answer is forwarded from inside the container to its original server. The terms:

- An *external* name is one that tulle certainly has no answer for, such as ``example.org``.
- A *foreign* query was not meant for one of the container's resolvers, as with `dig @SERVER`. It is only
  relayed. The redirect rules give a query a source port in ``UNVERIFIED_PORTS`` unless they have verified
  that it is for a resolver, so only queries from those ports can be foreign.
- The *original server* is the server that the container asked, such as Docker's resolver. The container's
  conntrack entry (``flow``) tells its address.
- The *host's servers* (``upstream``) are the servers in the host's resolv.conf.
- A *relative* name, such as ``web.1``, may be either tulle's or another server's. ``ours`` is tulle's answer.
- A ``client`` is the query's source address and port. ``kind`` tells UDP from TCP.

A query that has no immediate answer takes these steps:

1. Only over UDP, ``_forward`` hands external names for Docker's resolver to ``DockerRelay``, and queues all
   other queries.
2. ``_forward_over_udp`` or ``_forward_over_tcp`` relays a foreign query. Otherwise it waits until this host
   can tell whether the name is tulle's, and answers if so.
3. ``_ask_over_udp`` or ``_ask_over_tcp`` asks the original server, unless ``_substitute_reply`` has a reply.
   The host's servers may replace an original server that does not exist (``_replace_server``).
4. For a relative name, ``_better_reply`` chooses between that reply and ours.

TCP has its own methods because a reply can have many messages, and a failure closes the client's connection.
"""

import asyncio
import logging
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, closing
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address

import dns.exception
import dns.message
import dns.rcode

from tulle.errors import UserError
from tulle.host.dns import service_names
from tulle.host.dns.container_resolvers import ALWAYS, DOCKER_RESOLVER, are_podman_defaults
from tulle.host.dns.docker_relay import DockerRelay
from tulle.host.dns.original_destination import OriginalServers
from tulle.host.dns.redirect_rules import PROBE, PROBE_REPLY, UNVERIFIED_PORTS
from tulle.host.dns.redirects import Locate, Redirects
from tulle.host.dns.search_domains import SearchDomains
from tulle.host.dns.server import ASK_AGAIN, bind_kept, when_known
from tulle.host.dns.tcp import TcpPort, framed, receive
from tulle.host.dns.udp import MAX_REPLY_SIZE, Address, Send, UdpPort, address_of
from tulle.host.dns.upstream import Upstream
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.names.nearest import NEAREST_LABEL
from tulle.names.question import HEADER, A, Refused, answer_to, bare_error, is_single_label, question_type
from tulle.names.resolver import AnswersBeforeOthers, Searched, Verdict
from tulle.networks.endpoints import Endpoint

log = logging.getLogger(__name__)

TIMEOUT = 5.0
"""Seconds for the answer of the original server. Clients repeat their query after that time."""

TIMEOUT_IF_KNOWN = 1.5
"""Seconds for another server's reply if tulle has an answer too. Some clients retry after 2.5 seconds."""

_ZONE_TRANSFERS = (251, 252)  # IXFR, AXFR


class RedirectedQueries:
    """Serves ``answers`` on the port ``REDIRECTED_DNS`` of ``resolver``, an address of the bridge.

    ``upstream`` are the host's servers. They get the queries that a container has addressed to tulle's own
    server, or to a server that does not exist (``_replace_server``). ``swarm``: names of Swarm services
    resolve to their replicas. ``has_chosen_dns``: whether the user has started a container with ``--dns``.
    """

    def __init__(
        self,
        resolver: IPv4Address | IPv6Address,
        answers: AnswersBeforeOthers,
        upstream: Upstream,
        redirects: Redirects,
        swarm: bool = False,
        has_chosen_dns: Callable[[Endpoint], bool] = lambda endpoint: False,
    ) -> None:
        self.redirects = redirects
        self._locate = redirects.locate  # finds the endpoint with a source address
        self._scope = redirects.scope  # knows the resolvers of each container
        self._has_chosen_dns = has_chosen_dns
        self._swarm = swarm
        self._search = SearchDomains(redirects)
        self._resolver = resolver
        self._answers = answers if resolver.version == 4 else _AnswersOverIpv6(answers, self._locate)
        self._upstream = upstream
        self._originals = OriginalServers(resolver)
        self._docker_relay = DockerRelay(self._enqueue)
        self.remember: Callable[[IPv4Address, bytes], None] | None = None
        """The hook of the kernel's cache. It is called with the client and the query whenever tulle itself
        has answered over UDP and IPv4 without an error.
        """
        self.udp: UdpPort | None = None
        self.tcp: TcpPort | None = None

    async def start(self) -> None:
        """Open the port. Raises UserError if that fails."""
        udp, tcp = bind_kept(str(self._resolver), REDIRECTED_DNS)
        # Queries from these source ports may be foreign, so they are forwarded even if tulle has an answer.
        self.udp = UdpPort(udp, self._answers, self._forward, deferred_from=UNVERIFIED_PORTS.start)
        self.tcp = TcpPort(tcp, self._answers, self._forward_over_tcp, deferred_from=UNVERIFIED_PORTS.start)
        self.udp.on_answer = self._answered
        self.tcp.start()
        self.udp.start()

    def stop_listening(self) -> None:
        """Read no more queries, except from the clients that have connected."""
        if self.udp is not None and self.tcp is not None:
            self.udp.pause()
            self.tcp.stop_listening()

    @property
    def is_idle(self) -> bool:
        return self._docker_relay.is_idle and self._upstream.is_idle and (not self.tcp or self.tcp.is_idle)

    async def stop(self) -> None:
        """Close the port. Pending queries get no answer."""
        if self.udp is not None:
            self.udp.pause()
        if self.tcp is not None:
            await self.tcp.close()
        await self._docker_relay.stop()
        await self._upstream.stop()
        if self.udp is not None:
            self.udp.close()
        self.udp = self.tcp = None
        await self._originals.stop()

    def _answered(self, client: Address, query: bytes) -> None:
        if self.remember is not None and isinstance(source := address_of(client), IPv4Address):
            self.remember(source, query)

    def _forward(self, query: bytes, send: Send, client: Address) -> bytes | None:
        """Returns an immediate reply, if any. A later reply goes to ``send``."""
        if query == PROBE:  # the daemon tests from inside a container whether the redirection works
            return PROBE_REPLY
        if self.redirects.suffix_filter is not None:
            self.redirects.suffix_filter.confirm()  # lets known external names skip this daemon
        source = address_of(client)
        endpoint = self._locate(source)
        if (
            endpoint is not None
            and self._has_asked_docker(endpoint, client)
            and self._answers.is_external(query, source.packed)
            and self._upstream.gateway_for(endpoint) is None
        ):
            return self._docker_relay.forward(endpoint.container, query, send, client)
        return self._enqueue(query, send, client)

    def _has_asked_docker(self, endpoint: Endpoint, client: Address) -> bool:
        """Whether a query was certainly for Docker's resolver, whose reply needs no change."""
        if self._swarm:  # the reply for a Swarm service has to be changed
            return False
        is_on_docker_network = endpoint.engine.moves_interface
        may_be_foreign = client[1] in UNVERIFIED_PORTS
        if not is_on_docker_network or may_be_foreign:
            return False
        # Docker's resolver has only an IPv4 address. Every container has the resolvers in ``ALWAYS``, so
        # equality means that it has none of its own.
        return self._resolver.version == 4 and self._scope.resolvers_of(endpoint.container) == ALWAYS

    def _enqueue(self, query: bytes, send: Send, client: Address) -> bytes | None:
        # Queries that may have to wait for other hosts' names get a separate queue, ``held``. If that queue
        # is full, it drops a query instead of answering with an error, because the name may exist.
        may_wait = self._answers.may_wait(query, address_of(client).packed)
        queue = self._upstream.held if may_wait else self._upstream.queue
        return queue.add(client[0], query, send, lambda: self._forward_over_udp(query, send, client))

    async def _forward_over_udp(self, query: bytes, send: Send, client: Address) -> None:
        if await self._is_foreign(query, client, socket.SOCK_DGRAM):
            await self._relay_over_udp(query, send, client)
            return
        reply = await when_known(self._answers.answer_udp, query, client)
        if reply is Verdict.DROP:
            return
        if isinstance(reply, bytes) and _rcode(reply) == dns.rcode.NOERROR:
            self._answered(client, query)
        try:
            if reply is Verdict.FORWARD_PLAIN:  # ``nearest.NAME``, where NAME is on one of Docker's bridges
                reply = await _ask_without_nearest(query, partial(self._ask_over_udp, client=client))
            elif not isinstance(reply, bytes):
                reply = await self._choose_udp_reply(query, client)
        except TimeoutError:  # the client gets no reply, as if it had asked that server itself
            return
        send(reply)

    async def _is_foreign(self, query: bytes, client: Address, kind: socket.SocketKind) -> bool:
        """Whether only the original server may answer: the container's resolv.conf does not list it, or the
        query comes from a DNS server in the container, such as Pi-hole."""
        source = address_of(client)
        endpoint = self._locate(source)
        if endpoint is None or client[1] not in UNVERIFIED_PORTS:
            return False
        flow = await self._originals.flow(endpoint.container, client, kind)
        if flow is None:
            return False
        if await self._scope.is_foreign(endpoint.container, flow.server):
            return True
        # The container lists that server. The remaining test is slow, because it enters the container.
        if flow.server.is_loopback or self._answers.is_external(query, source.packed):
            return False
        return await self._originals.is_from_forwarder(endpoint, flow, kind)

    async def _relay_over_udp(self, query: bytes, send: Send, client: Address) -> None:
        """Pass on the reply of the original server, or nothing."""
        try:
            if (server := await self._connect(client, socket.SOCK_DGRAM)) is not None:
                with closing(server):
                    send(await _exchange(server, query))
        except (OSError, UserError) as problem:
            log.debug("a query of %s got no reply: %r", client[0], problem)

    async def _choose_udp_reply(self, query: bytes, client: Address) -> bytes:
        """The reply of another server, or ours if that is better. Raises TimeoutError."""
        source = address_of(client).packed
        if self._answers.is_external(query, source):
            return await self._ask_resolving_swarm(query, client)
        ask = partial(self._ask_over_udp, client=client)
        # The name may be tulle's with one of the container's search domains appended.
        if searched := await self._search.answer(self._answers, query, client, tcp=False, ask=ask):
            return searched
        ours = self._answers.answer_relative(query, source, tcp=False)  # None unless the name is relative
        try:
            async with asyncio.timeout(TIMEOUT_IF_KNOWN if ours else None):
                reply = self._better_reply(await self._ask_resolving_swarm(query, client), ours)
        except TimeoutError:
            if ours is None:
                raise
            return ours
        return await self._hold_nxdomain(reply, query, source, tcp=False)

    async def _hold_nxdomain(self, reply: bytes, query: bytes, source: bytes, tcp: bool) -> bytes:
        """Hold back another server's NXDOMAIN while this host may still learn the name."""
        answer = self._answers.answer_tcp if tcp else self._answers.answer_udp
        while _rcode(reply) == dns.rcode.NXDOMAIN and self._answers.may_learn(query, source):
            await asyncio.sleep(ASK_AGAIN)
            known = answer(query, source)
            if isinstance(known, bytes):
                return known
            if known is Verdict.FORWARD:  # a relative name may have arrived by now
                reply = self._answers.answer_relative(query, source, tcp) or reply
        return reply

    async def _ask_resolving_swarm(self, query: bytes, client: Address) -> bytes:
        """Like ``_ask_over_udp``, but a Swarm service resolves to its replicas, not its virtual address."""
        reply = await self._ask_over_udp(query, client)
        tasks = service_names.tasks_query(query, reply) if self._swarm else None
        if tasks is None:
            return reply
        return service_names.with_replicas(query, await self._ask_over_udp(tasks, client)) or reply

    async def _ask_over_udp(self, query: bytes, client: Address) -> bytes:
        """The reply of the original server, or its substitute. Raises TimeoutError."""
        if substitute := await self._substitute_reply(query, client, socket.SOCK_DGRAM):
            return substitute
        try:
            server = await self._connect(client, socket.SOCK_DGRAM)
            if server is None:
                return await self._ask_host_servers(query, client, tcp=False)
            with closing(server):
                return answer_to(query, await _exchange(server, query))
        except TimeoutError:  # it is an OSError, but must not become SERVFAIL below
            raise
        except ConnectionRefusedError:  # the original server does not exist
            return await self._replace_server(query, client, tcp=False)
        except (OSError, UserError) as problem:
            log.debug("a query of %s could not be forwarded: %s", client[0], problem)
            return bare_error(query, dns.rcode.SERVFAIL)

    async def _forward_over_tcp(self, query: bytes, client: Address) -> AsyncIterator[bytes]:
        """The messages of the answer: one, or many for a zone transfer."""
        if await self._is_foreign(query, client, socket.SOCK_STREAM):
            async for message in self._ask_over_tcp(query, client, is_foreign=True):
                yield message
            return
        known = await when_known(self._answers.answer_tcp, query, client)
        ask = partial(self._first_reply_over_tcp, client=client)
        if known is Verdict.FORWARD_PLAIN:  # ``nearest.NAME``, as over UDP
            known = await _ask_without_nearest(query, ask)
        if isinstance(known, bytes):
            yield known
            return
        if searched := await self._search.answer(self._answers, query, client, tcp=True, ask=ask):
            yield searched
            return
        source = address_of(client).packed
        ours = self._answers.answer_relative(query, source, tcp=True)
        if ours is None:
            async for message in self._ask_over_tcp(query, client):
                yield await self._hold_nxdomain(message, query, source, tcp=True)
            return
        try:
            async with asyncio.timeout(TIMEOUT_IF_KNOWN):
                reply = self._better_reply(await ask(query), ours)
        except EOFError, OSError:
            reply = ours
        yield reply

    async def _first_reply_over_tcp(self, query: bytes, client: Address) -> bytes:
        async with aclosing(self._ask_over_tcp(query, client)) as replies:
            return await anext(replies)

    async def _ask_over_tcp(
        self, query: bytes, client: Address, is_foreign: bool = False
    ) -> AsyncGenerator[bytes]:
        """The reply of the original server, or its substitute. Raises OSError and EOFError.

        If the query ``is_foreign``, no other server replaces the original server.
        """
        if substitute := await self._substitute_reply(query, client, socket.SOCK_STREAM, is_foreign):
            yield substitute
            return
        try:
            server = await self._connect(client, socket.SOCK_STREAM)
        except UserError as problem:
            raise ConnectionError(str(problem)) from problem
        except ConnectionRefusedError:
            if is_foreign:
                raise
            yield await self._replace_server(query, client, tcp=True)
            return
        if server is None:
            yield await self._ask_host_servers(query, client, tcp=True)
            return
        reader, writer = await asyncio.open_connection(sock=server)
        try:
            writer.write(framed(query))
            reply = answer_to(query, await receive(reader))
            # As in ``_ask_resolving_swarm``, but over the same connection.
            if self._swarm and not is_foreign and (tasks := service_names.tasks_query(query, reply)):
                writer.write(framed(tasks))
                reply = service_names.with_replicas(query, await receive(reader)) or reply
            yield reply
            while question_type(query) in _ZONE_TRANSFERS:
                yield await receive(reader)
        finally:
            writer.close()

    async def _substitute_reply(
        self, query: bytes, client: Address, kind: socket.SocketKind, is_foreign: bool = False
    ) -> bytes | None:
        """The reply to a query that must not go to the original server; None if it should go there."""
        is_tcp = kind is socket.SOCK_STREAM
        if await self._must_stay_inside(query, client, kind):
            return bare_error(query, dns.rcode.SERVFAIL)
        if is_foreign:
            return None
        if await self._is_podman_default(client, kind):
            return await self._ask_host_servers(query, client, is_tcp)
        # A container's internet gateway answers what the host's servers would, even behind Docker's resolver.
        endpoint = self._locate(address_of(client))
        if endpoint is None or (gateway := self._upstream.gateway_for(endpoint)) is None:
            return None
        flow = await self._originals.flow(endpoint.container, client, kind)
        server = flow.server if flow is not None else None  # None: the host's servers
        return await gateway.forward(endpoint, server, query, is_tcp)

    async def _must_stay_inside(self, query: bytes, client: Address, kind: socket.SocketKind) -> bool:
        """Whether no server may get this query, because the container is only on internal networks.

        The danger is Docker's resolver: it runs on the host, and some versions ask the host's servers even
        for such containers. So it gets only names without dots, which can be the names of neighbouring
        containers. Any other server, including a ``--dns`` server, may get the query: it is asked from inside
        the container, where the internal network's routes apply.
        """
        if not self._answers.stays_inside(address_of(client).packed) or is_single_label(query):
            return False
        endpoint = self._locate(address_of(client))
        if endpoint is None:
            return True
        flow = await self._originals.flow(endpoint.container, client, kind)
        has_asked_other_server = flow is not None and flow.server != DOCKER_RESOLVER
        if has_asked_other_server or self._has_chosen_dns(endpoint):
            return False
        # ``stays_inside`` knows only tulle's networks. Another network of the container may not be internal.
        return await self._originals.has_only_tulle_networks(endpoint, self._locate)

    async def _is_podman_default(self, client: Address, kind: socket.SocketKind) -> bool:
        """Whether the original server is only Podman's default, so that the host's servers should answer
        instead.

        If the host's resolver is on the loopback, Podman writes public servers such as 8.8.8.8 into the
        container's resolv.conf. On Podman's own bridge, the container would still get the host resolver's
        answers, through aardvark-dns. tulle gives it the same answers.
        """
        endpoint = self._locate(address_of(client))
        if endpoint is None:
            return False
        is_podman_or_cni = endpoint.engine.routed
        if not is_podman_or_cni:
            return False
        listed = self._scope.resolvers_of(endpoint.container) - ALWAYS
        if not are_podman_defaults(listed):
            return False
        if not all(ip_address(server).is_loopback for server in self._upstream.servers()):
            return False
        flow = await self._originals.flow(endpoint.container, client, kind)
        if flow is None or flow.server not in listed:
            return False
        return await self._originals.is_plain_client(endpoint, self._locate)

    def _better_reply(self, reply: bytes, ours: bytes | None) -> bytes:
        """Choose between another server's ``reply`` and ``ours``, for a name such as ``web.1``.

        Ours wins over an error. It also wins over a reply that has only this host's containers: such a reply
        comes from Docker's resolver, which does not know the replicas on other hosts.
        """
        if ours is None:
            return reply
        try:
            message = dns.message.from_wire(reply)
        except dns.exception.DNSException:
            return ours
        records = [record for records in message.answer for record in records if record.rdtype == A]
        is_only_local = records and all(self._locate(IPv4Address(record.address)) for record in records)
        return ours if is_only_local or message.rcode() != dns.rcode.NOERROR else reply

    async def _replace_server(self, query: bytes, client: Address, tcp: bool) -> bytes:
        """The answer of the host's servers, because the original server does not exist.

        The reply is SERVFAIL if the container's other networks or its firewall would keep it from those
        servers: a VPN client's queries must not leak while its VPN is down. It is also SERVFAIL on a Docker
        network, where Docker's resolver decides what a container may ask.
        """
        endpoint = self._locate(address_of(client))
        if endpoint is not None:
            is_on_docker_network = endpoint.engine.moves_interface
            if not is_on_docker_network and await self._originals.may_ask_host(endpoint, self._locate):
                return await self._ask_host_servers(query, client, tcp)
        return bare_error(query, dns.rcode.SERVFAIL)

    async def _ask_host_servers(self, query: bytes, client: Address, tcp: bool) -> bytes:
        """The answer of the host's servers, unless the container is only on internal networks."""
        if self._answers.stays_inside(address_of(client).packed):
            return bare_error(query, dns.rcode.SERVFAIL)
        try:
            return await self._upstream.forward(query, tcp, self._locate(address_of(client)))
        except Refused as refused:
            return refused.reply or bare_error(query, dns.rcode.FORMERR)

    async def _connect(self, client: Address, kind: socket.SocketKind) -> socket.socket | None:
        """A socket inside the container to the original server; None if that was tulle's own server.

        Raises ConnectionError if the client is not a tulle container.
        """
        endpoint = self._locate(address_of(client))
        if endpoint is None:
            raise ConnectionAbortedError("the container is not connected yet, or no longer")
        return await self._originals.connect(endpoint.container, client, kind)


class _AnswersOverIpv6:
    """Answers a container's query over IPv6 as if it came from the container's IPv4 address, by which
    ``answers`` knows it. Clients that are not containers get no answer.
    """

    def __init__(self, answers: AnswersBeforeOthers, locate: Locate) -> None:
        self._answers = answers
        self._locate = locate

    def answer_udp(self, query: bytes, client: bytes) -> bytes | Verdict:
        address = self._ipv4_address(client)
        return self._answers.answer_udp(query, address) if address else Verdict.DROP

    def answer_tcp(self, query: bytes, client: bytes) -> bytes | Verdict:
        address = self._ipv4_address(client)
        return self._answers.answer_tcp(query, address) if address else Verdict.DROP

    def answer_relative(self, query: bytes, client: bytes, tcp: bool) -> bytes | None:
        address = self._ipv4_address(client)
        return self._answers.answer_relative(query, address, tcp) if address else None

    def answer_searched(self, query: bytes, client: bytes, tcp: bool) -> Sequence[Searched]:
        address = self._ipv4_address(client)
        return self._answers.answer_searched(query, address, tcp) if address else ()

    def stays_inside(self, client: bytes) -> bool:
        return self._answers.stays_inside(self._ipv4_address(client))

    def may_wait(self, query: bytes, client: bytes) -> bool:
        return self._answers.may_wait(query, self._ipv4_address(client))

    def may_learn(self, query: bytes, client: bytes) -> bool:
        return self._answers.may_learn(query, self._ipv4_address(client))

    def is_external(self, query: bytes, client: bytes) -> bool:
        return self._answers.is_external(query, self._ipv4_address(client))

    def _ipv4_address(self, client: bytes) -> bytes:
        endpoint = self._locate(IPv6Address(client))
        return endpoint.addresses[0].ip.packed if endpoint is not None and endpoint.addresses else b""


async def _ask_without_nearest(query: bytes, ask: Callable[[bytes], Awaitable[bytes]]) -> bytes:
    """Answer a query for ``nearest.NAME`` with another server's reply for ``NAME``."""
    reply = await ask(query[:HEADER] + query[HEADER + len(NEAREST_LABEL) :])
    return service_names.with_replicas(query, reply) or bare_error(query, _rcode(reply))


def _rcode(reply: bytes) -> int:
    """The response code in a DNS header."""
    return reply[3] & 0x0F


async def _exchange(server: socket.socket, query: bytes) -> bytes:
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(TIMEOUT):
        await loop.sock_sendall(server, query)
        return await loop.sock_recv(server, MAX_REPLY_SIZE)
