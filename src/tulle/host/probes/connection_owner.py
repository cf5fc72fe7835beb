"""Finds the user behind a TCP connection from this host, which has no credentials as a unix socket has."""

import socket
import struct
from ipaddress import IPv6Address, ip_address
from pathlib import Path

from tulle.host.system.paths import path_exists

_ESTABLISHED = "01"
"""In other states, the kernel may list a socket that its process has closed, with the user ID 0."""

End = tuple[str, int]


def owner_of(client: End, server: End) -> int | None:
    """The user ID of the socket that has connected from ``client`` to ``server``; None if there is none.

    Blocking. Raises OSError.
    """
    for name in ("tcp", "tcp6"):
        file, wanted = Path("/proc/thread-self/net", name), [_listed(end, name) for end in (client, server)]
        for columns in map(str.split, file.read_text().splitlines()) if path_exists(file) else ():
            if columns[1:4] == [*wanted, _ESTABLISHED]:
                return int(columns[7])
    return None


def _listed(end: End, file: str) -> str:
    """An end as these files print it: 32-bit words in the CPU's byte order. An IPv6 socket can have an IPv4
    connection."""
    address = ip_address(end[0])
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    is_mapped = file == "tcp6" and address.version == 4
    packed = socket.inet_pton(socket.AF_INET6, f"::ffff:{address}") if is_mapped else address.packed
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed)) + f":{end[1]:04X}"
