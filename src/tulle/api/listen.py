"""Parses listening addresses: ``ip:port``, ``:port`` or the path of a unix socket."""

import os
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

from tulle.api.validation import is_port
from tulle.errors import UserError
from tulle.mesh.peer_addresses import format_address, parse_ip_address, split_port

MAX_SOCKET_PATH = 107


@dataclass(frozen=True, slots=True)
class TcpAddress:
    """A TCP address to listen on. The ``host`` 0.0.0.0 means all IPv4 addresses, and ``::`` all addresses."""

    host: IPv4Address | IPv6Address
    port: int

    def __str__(self) -> str:
        return format_address((str(self.host), self.port))

    @property
    def local_only(self) -> bool:
        """Whether only processes on this machine can connect."""
        return self.host.is_loopback


@dataclass(frozen=True, slots=True)
class UnixAddress:
    """The path of a unix socket. ``group``: the id of a group whose members may also use it."""

    path: str
    group: int | None = None

    def __str__(self) -> str:
        return self.path


def status_socket(control: str) -> str:
    """The path of the read-only socket for ``--status-group``, beside the control socket."""
    stem, extension = os.path.splitext(control)
    return f"{stem}-status{extension}"


ListenAddress = TcpAddress | UnixAddress


def parse_listen(text: str) -> ListenAddress:
    """Parse ``ip:port``, ``:port``, ``/path``, ``tcp://ip:port`` or ``unix:///path``. Raises UserError."""
    path = text.removeprefix("unix://")
    if path.startswith("/"):
        return UnixAddress(check_socket_path(path))
    return parse_tcp(text.removeprefix("tcp://"))


def parse_tcp(text: str, default_port: int | None = None) -> TcpAddress:
    """Parse ``ip:port`` or ``:port``, or ``ip`` if there is a default port. Raises UserError."""
    host, port = split_port(text)
    ip = parse_ip_address(host or "0.0.0.0")
    port = str(default_port or "") if port is None else port
    if ip is None or not is_port(port):
        raise UserError(f"{text!r} is not an address to listen on; write it like 127.0.0.1:6784")
    return TcpAddress(ip, int(port))


def check_socket_path(path: str) -> str:
    """Return the path if it is valid for a unix socket. Raises UserError."""
    if "\0" in path or not path:
        raise UserError("the path of a socket must not be empty or hold a NUL")
    if len(path.encode(errors="surrogateescape")) > MAX_SOCKET_PATH:
        raise UserError(
            f"the socket path {path!r} is too long; the kernel takes at most {MAX_SOCKET_PATH} bytes"
        )
    return path
