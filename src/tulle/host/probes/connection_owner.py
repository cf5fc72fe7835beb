"""Finds the user who has opened a TCP connection on this host, in /proc/net/tcp and tcp6.

Unlike a unix socket, a TCP socket does not tell the server its client's credentials.
"""

import socket
import struct
from ipaddress import IPv6Address, ip_address
from pathlib import Path

from tulle.host.system.paths import path_exists

_ESTABLISHED = "01"
"""The only state that is trusted. In others, the kernel may list a closed socket with the user ID 0."""

End = tuple[str, int]
"""The IP address and port of one end of a connection."""


def owner_of(client: End, server: End) -> int | None:
    """The user ID of the socket that has connected from ``client`` to ``server``; None if there is none.

    Blocking. Raises OSError.
    """
    for name in ("tcp", "tcp6"):
        file = Path("/proc/thread-self/net", name)
        wanted = [_listed(client, name), _listed(server, name), _ESTABLISHED]
        lines = file.read_text().splitlines() if path_exists(file) else []
        for columns in map(str.split, lines):
            if columns[1:4] == wanted:  # local address, remote address, state
                return int(columns[7])  # the user ID
    return None


def _listed(end: End, file: str) -> str:
    """Format an end as the ``file`` "tcp" or "tcp6" prints it: in hex, as 32-bit words in the CPU's byte
    order.

    "tcp6" also lists the IPv4 connections of dual-stack sockets, with IPv4-mapped addresses.
    """
    address = ip_address(end[0])
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    is_mapped = file == "tcp6" and address.version == 4
    packed = socket.inet_pton(socket.AF_INET6, f"::ffff:{address}") if is_mapped else address.packed
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed)) + f":{end[1]:04X}"
