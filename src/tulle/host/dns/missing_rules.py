"""Finds containers in which another process has removed the redirection, for example `nft flush ruleset`.

The rules in a container drop the packets that renew the lease. Without the rules, the container's kernel
answers such a packet with an ICMP error, because no process listens on its port.
"""

import asyncio
import socket
import struct
from collections.abc import Callable
from ipaddress import IPv4Address

from tulle.host.dns.redirect_rules import RENEWED
from tulle.host.firewall.ruleset import REDIRECTED_DNS

_SOL_RAW, _ICMP_FILTER = 255, 1
_UNREACHABLE = 3
_PORT_UNREACHABLE = b"\3\3"
_QUOTE = 8
"""Where an ICMP error quotes the packet that caused it."""

_PORTS = struct.pack("!HH", REDIRECTED_DNS, RENEWED)


class MissingRules:
    """Calls ``found`` with the address of each container that refuses a packet of the lease."""

    def __init__(self, resolver: IPv4Address, found: Callable[[IPv4Address], None]) -> None:
        self._found = found
        self._socket = socket.socket(
            socket.AF_INET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.IPPROTO_ICMP
        )
        self._socket.setsockopt(_SOL_RAW, _ICMP_FILTER, struct.pack("=i", ~(1 << _UNREACHABLE)))
        self._socket.setblocking(False)
        self._socket.bind((str(resolver), 0))
        asyncio.get_running_loop().add_reader(self._socket, self._read)

    def close(self) -> None:
        """Stop."""
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        try:
            packet = self._socket.recv(256)
        except OSError:  # an error of the socket itself, such as a full queue; the next packet comes soon
            return
        error = _payload(packet)
        quoted = error[_QUOTE:]
        if error[:2] == _PORT_UNREACHABLE and len(quoted) >= 20 and _payload(quoted)[:4] == _PORTS:
            self._found(IPv4Address(quoted[16:20]))


def _payload(packet: bytes) -> bytes:
    """What follows the IPv4 header."""
    return packet[(packet[0] & 15) * 4 :] if packet else b""
