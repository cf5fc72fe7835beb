"""Recognizes DNS servers that run in containers, such as Pi-hole.

tulle must only relay the queries that such a server (a *forwarder*) sends upstream, but must answer the
lookups of other processes in the same container. Podman copies the host's servers into resolv.conf
(``addResolvConf`` in Podman 5.8's libpod), so both may ask the same server. So this module finds out which
process has sent a query.

All functions work in the network namespace of the calling thread, and raise OSError.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from tulle.host.system.processes import open_files, processes_in

_HERE = Path("/proc/thread-self")
_TABLES = {socket.SOCK_DGRAM: ("udp", "udp6"), socket.SOCK_STREAM: ("tcp", "tcp6")}
_DNS = 53


def has_dns_server() -> bool:
    """Whether a process listens on UDP port 53."""
    return any(_sockets(socket.SOCK_DGRAM, _DNS))


def is_dns_server(kind: socket.SocketKind, port: int) -> bool:
    """Whether the process with a socket at this local port also listens on UDP port 53."""
    listening = set(_sockets(socket.SOCK_DGRAM, _DNS))
    if not listening:
        return False
    asking = set(_sockets(kind, port))
    for process in processes_in(os.stat(_HERE / "ns/net")):
        with suppress(OSError):  # it has exited
            files = set(open_files(process))
            if files & listening and files & asking:
                return True
    return False


def _sockets(kind: socket.SocketKind, port: int) -> Iterator[str]:
    """The sockets at a local port, in the form of ``open_files``."""
    for table in _TABLES[kind]:
        with suppress(FileNotFoundError):  # no IPv6
            for line in (_HERE / "net" / table).read_text().splitlines()[1:]:
                columns = line.split()
                if int(columns[1].partition(":")[2], 16) == port:
                    yield f"socket:[{columns[9]}]"
