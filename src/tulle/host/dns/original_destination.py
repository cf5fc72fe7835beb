"""Finds the server that a redirected DNS query was originally sent to, and opens a socket to that server.

The container's conntrack table has the destination from before the redirection. So the daemon opens two kinds
of sockets in the container's network namespace: a netlink socket to read that table, and a socket for each
forwarded query. These query sockets have a mark that exempts them from the redirection.

``client`` is a query's source address and port, as the daemon has received it. ``kind`` is its socket type,
for UDP or TCP. ``locate`` returns the endpoint with an address, or None if tulle has no such endpoint.
"""

import asyncio
import errno
import socket
import struct
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.host.dns.forwarders import has_dns_server, is_dns_server
from tulle.host.dns.redirect_rules import MARK
from tulle.host.dns.redirects import Locate
from tulle.host.dns.udp import PORT, Address, address_of
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.netlink_socket import ACK, NESTED, NetlinkSocket, attribute
from tulle.host.netlink.notifications import NETFILTER, attributes
from tulle.host.netlink.requests import Rtnl
from tulle.networks.endpoints import Container, Endpoint

_TIMEOUT = 5.0
"""Seconds for a TCP connection."""

_MAX_THREADS = 4
"""Limit for the threads that are inside containers at the same time."""

_MAX_SPARE = 32
"""Limit for the sockets that one thread opens in advance for a busy container."""

_KEPT_FOR = 0.5
"""Seconds without a query after which the sockets are closed."""

_OUTSIDE = {4: "192.0.2.1", 6: "2001:db8::1"}  # addresses that only a default route covers
_PROTOCOLS = {socket.SOCK_STREAM: socket.IPPROTO_TCP, socket.SOCK_DGRAM: socket.IPPROTO_UDP}
_GET = (1 << 8) | 1  # the netlink message that reads one conntrack entry
_GENERIC = struct.Struct("!BBH")  # ``struct nfgenmsg``: family, version, resource ID
# The nested attributes of an entry (CTA_* in Linux's nfnetlink_conntrack.h):
#
#   _ORIGINAL and _REPLY, the two directions, each with
#       _ADDRESSES:  _SOURCE, _DESTINATION
#       _PROTOCOL:   _NUMBER (UDP or TCP), _SOURCE_PORT, _DESTINATION_PORT
_ORIGINAL, _REPLY = 1, 2
_ADDRESSES, _PROTOCOL = 1, 2
_SOURCE, _DESTINATION = {4: 1, 6: 3}, {4: 2, 6: 4}  # by IP version
_NUMBER, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3
_NO_SERVER = frozenset(
    {
        errno.ECONNREFUSED,
        errno.ENETUNREACH,
        errno.EHOSTUNREACH,
        errno.EADDRNOTAVAIL,
        errno.EINVAL,
        errno.EACCES,
    }
)
"""The errors of ``connect`` that mean that the server does not exist, or has no route."""


class Flow(NamedTuple):
    """A query's destination address and port, and its source port, before the redirection."""

    server: IPv4Address | IPv6Address
    port: int
    source_port: int


class _OpenSockets:
    """What is open in a container: a socket for conntrack queries, and sockets for the next queries."""

    def __init__(self, conntrack: NetlinkSocket) -> None:
        self.conntrack = conntrack
        self.spare: list[socket.socket] = []
        self.next_batch = 1  # how many sockets the next thread opens
        self.in_use = True  # it has had a query since the last ``_close_unused``

    def close(self) -> None:
        self.conntrack.close()
        for sock in self.spare:
            sock.close()


_Key = tuple[Container, socket.SocketKind]


class OriginalServers:
    """Connects to the original servers of redirected queries, and runs checks inside their containers.

    To open a socket in a container, a thread has to enter it, which is slow. So sockets are opened in
    advance. While the container keeps sending queries, each thread opens twice as many sockets as the last.
    """

    def __init__(self, resolver: IPv4Address | IPv6Address) -> None:
        """``resolver`` is the address that gets the redirected queries."""
        self._resolver = resolver
        self._sockets: dict[_Key, _OpenSockets] = {}
        self._opening: dict[_Key, asyncio.Task[None]] = {}  # the running calls of ``_open``
        self._threads = asyncio.Semaphore(_MAX_THREADS)

    async def connect(
        self, container: Container, client: Address, kind: socket.SocketKind
    ) -> socket.socket | None:
        """Connect to the server to which ``client`` had sent its query; None if that is tulle's own server.

        Raises ConnectionRefusedError if the server does not exist or has no route, and OSError or UserError
        for other failures.
        """
        sockets = await self._sockets_in((container, kind))
        upstream = sockets.spare.pop()
        try:
            flow = _original(sockets.conntrack, self._resolver, client, _PROTOCOLS[kind])
            if flow.server == self._resolver:
                upstream.close()
                return None
            server = socket.inet_ntop(upstream.family, flow.server.packed), flow.port
            if kind is socket.SOCK_DGRAM:
                upstream.connect(server)
            else:
                async with asyncio.timeout(_TIMEOUT):
                    await asyncio.get_running_loop().sock_connect(upstream, server)
        except BaseException as error:
            upstream.close()
            if isinstance(error, OSError) and error.errno in _NO_SERVER:
                raise ConnectionRefusedError(errno.ECONNREFUSED, error.strerror) from error
            raise
        return upstream

    async def flow(self, container: Container, client: Address, kind: socket.SocketKind) -> Flow | None:
        """Where ``client`` had sent its query; None if that is our server, or cannot be found."""
        try:
            sockets = await self._sockets_in((container, kind))
            flow = _original(sockets.conntrack, self._resolver, client, _PROTOCOLS[kind])
        except OSError, UserError:  # the container has exited, or does not track the flow
            return None
        return None if flow.server == self._resolver else flow

    async def is_from_forwarder(self, endpoint: Endpoint, flow: Flow, kind: socket.SocketKind) -> bool:
        """Whether a DNS server in the container has sent a query."""
        return await self._check(endpoint, lambda: is_dns_server(kind, flow.source_port))

    async def is_plain_client(self, endpoint: Endpoint, locate: Locate) -> bool:
        """Whether a container is only on tulle networks, so not on a VPN, and runs no DNS server."""
        return await self._check(endpoint, lambda: _is_only_on_tulle(locate) and not has_dns_server())

    async def may_ask_host(self, endpoint: Endpoint, locate: Locate) -> bool:
        """Whether the host's servers may answer for a container whose own server does not exist.

        That must not bypass a VPN or a firewall in the container. So the container must be only on tulle
        networks, and be able to send a query to tulle's server by itself. If tulle has given it a default
        route, it must still have one.
        """

        def check() -> bool:
            if not _is_only_on_tulle(locate):
                return False
            with unredirected_socket(self._resolver.version, socket.SOCK_DGRAM) as trial:
                if endpoint.engine.routed:  # tulle has given it a default route
                    trial.connect((_OUTSIDE[self._resolver.version], PORT))  # raises without a route
                trial.connect((str(self._resolver), PORT))
                trial.send(b"")  # raises if the container's firewall refuses it
            return True

        return await self._check(endpoint, check)

    async def has_only_tulle_networks(self, endpoint: Endpoint, locate: Locate) -> bool:
        return await self._check(endpoint, lambda: _is_only_on_tulle(locate))

    async def _check(self, endpoint: Endpoint, check: Callable[[], bool]) -> bool:
        """Call ``check`` inside the container. Returns False after an error."""
        try:
            async with self._threads:
                return await netns_lookup.run_inside(endpoint.container, check)
        except OSError, UserError:  # a firewall in the container refuses the packet, or it has exited
            return False

    async def stop(self) -> None:
        for task in self._opening.values():
            task.cancel()
        await asyncio.gather(*self._opening.values(), return_exceptions=True)
        for sockets in self._sockets.values():
            sockets.close()
        self._sockets.clear()

    async def _sockets_in(self, key: _Key) -> _OpenSockets:
        """The sockets that are open in a container. Opens more in a thread if none is spare.

        Concurrent queries wait for the same ``_open``. If they use up its batch, the rest wait for the next.
        """
        while (sockets := self._sockets.get(key)) is None or not sockets.spare:
            if key not in self._opening:
                self._opening[key] = asyncio.create_task(self._open(key))
            await asyncio.shield(self._opening[key])
        sockets.in_use = True
        return sockets

    async def _open(self, key: _Key) -> None:
        """Open a batch of spare sockets. The first call for a container also opens its conntrack socket."""
        container, kind = key
        existing = self._sockets.get(key)

        def open_batch() -> _OpenSockets:
            sockets = existing or _OpenSockets(NetlinkSocket(NETFILTER))
            try:
                for _ in range(sockets.next_batch):
                    sockets.spare.append(unredirected_socket(self._resolver.version, kind))
            except OSError:
                if not sockets.spare:  # otherwise the waiting query can use a part of the batch
                    raise
            return sockets

        try:
            async with self._threads:
                opened = await netns_lookup.run_inside(container, open_batch)
        finally:
            del self._opening[key]
        opened.next_batch = min(2 * opened.next_batch, _MAX_SPARE)
        if existing is None:
            self._sockets[key] = opened
            asyncio.get_running_loop().call_later(_KEPT_FOR, self._close_unused, key)

    def _close_unused(self, key: _Key) -> None:
        """Close idle sockets, because an open socket keeps an exited container's namespace alive."""
        sockets = self._sockets.get(key)
        if sockets is None:
            return
        if sockets.in_use or key in self._opening:
            sockets.in_use = False
            asyncio.get_running_loop().call_later(_KEPT_FOR, self._close_unused, key)
        else:
            del self._sockets[key]
            sockets.close()


def _is_only_on_tulle(locate: Locate) -> bool:
    """Whether all IPv4 addresses in the calling thread's namespace are on tulle networks."""
    with Rtnl() as rtnl:
        addresses = [address.ip for address in rtnl.ipv4_addresses(index=0)]  # 0: of all interfaces
    return all(address.is_loopback or locate(address) for address in addresses)


def unredirected_socket(version: int, kind: socket.SocketKind) -> socket.socket:
    """A socket for the daemon's queries, in the calling thread's container."""
    made = socket.socket(netlink.FAMILY[version], kind | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
    try:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
    except OSError:
        made.close()
        raise
    return made


def _original(
    conntrack: NetlinkSocket, resolver: IPv4Address | IPv6Address, client: Address, protocol: int
) -> Flow:
    """Look up the query's conntrack entry, and return its original direction.

    The daemon only knows the addresses after NAT. So it searches by the entry's reply direction, which goes
    from ``resolver`` to ``client``.
    """
    version = resolver.version
    source = attribute(_SOURCE[version], resolver.packed)
    ends = source + attribute(_DESTINATION[version], address_of(client).packed)
    ports = (
        attribute(_NUMBER, bytes([protocol]))
        + attribute(_SOURCE_PORT, struct.pack("!H", REDIRECTED_DNS))
        + attribute(_DESTINATION_PORT, struct.pack("!H", client[1]))
    )
    search_key = _nested(_REPLY, _nested(_ADDRESSES, ends) + _nested(_PROTOCOL, ports))
    ((_, body),) = conntrack.request(_GET, ACK, _GENERIC.pack(netlink.FAMILY[version], 0, 0) + search_key)

    entry = dict(attributes(body[_GENERIC.size :]))
    original = dict(attributes(entry[_ORIGINAL]))
    address = dict(attributes(original[_ADDRESSES]))[_DESTINATION[version]]
    original_ports = dict(attributes(original[_PROTOCOL]))
    port = int.from_bytes(original_ports[_DESTINATION_PORT][:2])
    source_port = int.from_bytes(original_ports[_SOURCE_PORT][:2])
    return Flow(ip_address(address), port, source_port)


def _nested(kind: int, value: bytes) -> bytes:
    return attribute(kind | NESTED, value)
