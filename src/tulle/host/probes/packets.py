"""Sends ICMP, TCP, UDP and DNS probes from this network namespace, and waits for replies."""

import errno
import os
import secrets
import socket
import struct
import time
from contextlib import ExitStack
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

import dns.exception
import dns.message
import dns.rdatatype

from tulle.datapath.checksum import checksum
from tulle.host.sockets.readiness import ready_sockets
from tulle.names.question import MAX_UDP_SIZE
from tulle.trace.facts import PortAnswer

REPEAT = 0.2
"""Seconds without a reply after which a packet is sent again."""
BURST = 10
"""The number of small pings with which packet loss is measured."""
_AFTER_BURST = 0.6  # seconds to wait for their replies
_TRIES = 4  # for a packet of full size

DISCARD = 9
"""A port that is closed nearly everywhere, so that a reply only shows that packets arrive."""

_SMALL = 84  # bytes of an IP packet, as ping(8) sends it
_ECHO = struct.Struct("!BBHHH")  # type, code, checksum, identifier, sequence number
_NEVER_FRAGMENT = 2  # IP_PMTUDISC_DO


class _Icmp(NamedTuple):
    """The numbers that differ between ICMP and ICMPv6."""

    family: int
    protocol: int
    ip_header: int  # its size in bytes
    request: int  # the message types of echo request and reply
    reply: int
    level: int  # the level of the next two socket options
    mtu_discover: int
    mtu: int


_ICMP = {
    4: _Icmp(
        socket.AF_INET,
        socket.IPPROTO_ICMP,
        ip_header=20,
        request=8,
        reply=0,
        level=socket.IPPROTO_IP,
        mtu_discover=10,
        mtu=14,
    ),
    6: _Icmp(
        socket.AF_INET6,
        socket.IPPROTO_ICMPV6,
        ip_header=40,
        request=128,
        reply=129,
        level=socket.IPPROTO_IPV6,
        mtu_discover=23,
        mtu=24,
    ),
}


class Pinged(NamedTuple):
    """The result of ``ping``."""

    answered: bool
    error: str = ""  # why there was no reply, if the kernel or a router has reported it
    sent: int = 0  # the number of small packets in the burst
    lost: int = 0  # how many of these got no reply
    size: int = 0  # bytes of the largest packet that passed; 0 if none did, or none was tried


def ping_host(target: IPv4Address | IPv6Address, seconds: float) -> bool:
    return ping(target, mtu=0, seconds=seconds).answered


def ping(target: IPv4Address | IPv6Address, mtu: int, seconds: float) -> Pinged:
    """Test a path in three steps:

    1. Ping for up to ``seconds``, until there is a reply.
    2. Send ``BURST`` small pings, to count how many are lost.
    3. Send a ping of ``mtu`` bytes, unless ``mtu`` is 0. If the path has a smaller MTU, path MTU discovery
       finds the largest size that passes.
    """
    icmp = _ICMP[target.version]
    with socket.socket(icmp.family, socket.SOCK_RAW | socket.SOCK_CLOEXEC, icmp.protocol) as raw:
        raw.setsockopt(icmp.level, icmp.mtu_discover, _NEVER_FRAGMENT)
        try:
            raw.connect((str(target), 0))
            echo = _Echo(raw, icmp)
            if not echo.repeat(_SMALL, seconds):
                return Pinged(answered=False, error=echo.error)
            numbers = {echo.send(_SMALL) for _ in range(BURST)}
            lost = len(numbers - echo.answers(numbers, _AFTER_BURST))
            return Pinged(answered=True, sent=BURST, lost=lost, size=_largest(raw, echo, mtu) if mtu else 0)
        except OSError as error:
            return Pinged(answered=False, error=os.strerror(error.errno or 0))


def _largest(raw: socket.socket, echo: _Echo, mtu: int) -> int:
    """The size of the largest packet that passes, beginning with ``mtu``; 0 if none does."""
    for _ in range(_TRIES):
        if echo.repeat(mtu, REPEAT):
            return mtu
        mtu = min(mtu, raw.getsockopt(echo.icmp.level, echo.icmp.mtu))  # the kernel's path MTU by now
    return 0


class _Echo:
    """Sends ICMP echo requests through a connected raw socket, and counts the replies."""

    def __init__(self, raw: socket.socket, icmp: _Icmp) -> None:
        self.error = ""
        """Why the last request could not be sent, or the error from a router or firewall."""
        self._raw, self.icmp = raw, icmp
        self._ident = secrets.randbits(16)
        self._number = 0

    def send(self, size: int) -> int:
        """Send a packet of this size. Returns its number."""
        self._number += 1
        payload, request = bytes(size - self.icmp.ip_header - _ECHO.size), self.icmp.request
        # Zeros after the header do not change the checksum. For ICMPv6, the kernel replaces it.
        head = _ECHO.pack(request, 0, 0, self._ident, self._number)
        try:
            self._raw.send(_ECHO.pack(request, 0, checksum(head), self._ident, self._number) + payload)
            self.error = ""
        except OSError as error:
            self._failed(error)
        return self._number

    def repeat(self, size: int, seconds: float) -> bool:
        """Send requests until one gets a reply, or ``seconds`` have passed.

        Returns whether there was a reply.
        """
        until = time.monotonic() + seconds
        numbers = set()
        while (now := time.monotonic()) < until:
            numbers.add(self.send(size))
            if self.answers(numbers, min(REPEAT, until - now), enough=1):
                return True
        return False

    def answers(self, numbers: set[int], seconds: float, enough: int = 0) -> set[int]:
        """Of the requests with these numbers, return those that get a reply within ``seconds``.

        It returns early when ``enough`` of them have a reply; 0 means all.
        """
        until = time.monotonic() + seconds
        answered: set[int] = set()
        while len(answered) < (enough or len(numbers)):
            if not ready_sockets([self._raw], until - time.monotonic()):
                break
            try:
                packet = self._raw.recv(_SMALL)
            except OSError as error:
                self._failed(error)
                continue
            # Only an IPv4 socket returns the IP header. Its first byte has its length, in words of 4 bytes.
            start = (packet[0] & 0x0F) * 4 if self.icmp is _ICMP[4] else 0
            if len(packet) >= start + _ECHO.size:
                kind, _, _, ident, number = _ECHO.unpack_from(packet, start)
                if (kind, ident) == (self.icmp.reply, self._ident) and number in numbers:
                    answered.add(number)
        return answered

    def _failed(self, error: OSError) -> None:
        if error.errno != errno.EMSGSIZE:  # expected while ``_largest`` searches
            self.error = os.strerror(error.errno or 0)


def connect(target: IPv4Address | IPv6Address, port: int, udp: bool, seconds: float) -> PortAnswer:
    """Test a port: open a TCP connection and close it, or send an empty UDP datagram.

    The attempt is repeated with a new socket until there is a reply, for up to ``seconds``. Most applications
    do not reply to an empty datagram, so for UDP, the result "silent" says nothing about the port.
    """
    kind = (socket.SOCK_DGRAM if udp else socket.SOCK_STREAM) | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
    family = socket.AF_INET if isinstance(target, IPv4Address) else socket.AF_INET6
    until = time.monotonic() + seconds
    with ExitStack() as opened:
        clients: list[socket.socket] = []
        while (now := time.monotonic()) < until:
            clients.append(client := opened.enter_context(socket.socket(family, kind)))
            result = client.connect_ex((str(target), port))
            if udp and result == 0:
                result = _send_empty(client)
            if result not in (0, errno.EINPROGRESS):
                return _port_answer(result)
            if answered := ready_sockets(clients, min(REPEAT, until - now), to_write=not udp):
                return _port_answer(answered[0].getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
    return "silent"


def _send_empty(client: socket.socket) -> int:
    """Send an empty datagram. Returns the error, or 0."""
    try:
        client.send(b"")
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def _port_answer(error: int) -> PortAnswer:
    """What an error of a socket says about the port."""
    if error == 0:
        return "open"
    return "closed" if error == errno.ECONNREFUSED else "rejected"


def look_up(server: str, name: str, seconds: float) -> list[str] | None:
    """The IPv4 addresses that a DNS server returns for a complete name; None if it does not answer."""
    from dns.query import udp_with_fallback  # takes long to import, and only traces need it

    # Set an unknown EDNS flag, so that tulle's DNS cache in the kernel passes the query on to the daemon.
    # Otherwise a firewall that blocks the daemon would go unnoticed. Servers ignore such a flag
    # (RFC 6891, 6.1.4).
    query = dns.message.make_query(name, dns.rdatatype.A, use_edns=0, ednsflags=1, payload=MAX_UDP_SIZE)
    try:
        reply, _ = udp_with_fallback(query, server, seconds, ignore_unexpected=True, ignore_errors=True)
    except OSError, dns.exception.DNSException:
        return None
    return [str(rdata) for found in reply.answer if found.rdtype == dns.rdatatype.A for rdata in found]
