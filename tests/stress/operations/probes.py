"""Requests from inside a network namespace. Hundreds run concurrently, so none starts a process."""

import asyncio
import ctypes
import socket
import struct
from functools import cache, lru_cache

import dns.message

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
TIMEOUT, SHORT_TIMEOUT = 1.5, 0.3
"""Seconds for an expected reply, before the check is repeated, and for a reply that must not come."""
_libc = ctypes.CDLL(None, use_errno=True)


def _enter(descriptor: int) -> None:
    if _libc.setns(descriptor, 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot enter the network namespace")


def open_socket(namespace: str, address: str, protocol: int) -> socket.socket:
    with open("/proc/thread-self/ns/net") as own, open(namespace) as other:
        _enter(other.fileno())
        try:
            opened = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, protocol)
        finally:
            _enter(own.fileno())
    opened.setblocking(False)
    # A socket that lingers would keep the namespace of a removed container.
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return opened


async def exchange(connection: socket.socket, request: bytes = b"?") -> bytes:
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(connection, request)
    return await loop.sock_recv(connection, 4096)


async def _reply(
    namespace: str, target: tuple[str, int], protocol: int, request: bytes, timeout: float
) -> bytes:
    try:
        with open_socket(namespace, target[0], protocol) as connection:
            async with asyncio.timeout(timeout):
                await asyncio.get_running_loop().sock_connect(connection, target)
                return await exchange(connection, request)
    except OSError:  # refused, timed out, or the container has just exited
        return b""


async def responder(
    namespace: str, address: str, port: int = 80, protocol: int = TCP, expected: bool = True
) -> str:
    """The ID of the container that replies; empty if none does."""
    timeout = TIMEOUT if expected else SHORT_TIMEOUT
    return (await _reply(namespace, (address, port), protocol, b"?", timeout)).decode()


async def request(namespace: str, address: str, port: int, data: bytes) -> str:
    """The reply over TCP; empty if there is none."""
    return (await _reply(namespace, (address, port), TCP, data, TIMEOUT)).decode()


async def server_address(namespace: str, address: str, port: int) -> str:
    """The container's address at which a connection arrives; empty if none replies."""
    return (await _reply(namespace, (address, port), TCP, b"@", TIMEOUT)).decode().removeprefix("::ffff:")


async def accepts(namespace: str, address: str, port: int) -> bool:
    """Whether a TCP port is open."""
    try:
        with open_socket(namespace, address, TCP) as connection:
            async with asyncio.timeout(SHORT_TIMEOUT):
                await asyncio.get_running_loop().sock_connect(connection, (address, port))
    except OSError:
        return False
    return True


async def source_address(namespace: str, server_namespace: str, address: str) -> str:
    """The address from which a server sees a connection come; empty if it fails."""
    try:
        with (
            open_socket(server_namespace, address, TCP) as listener,
            open_socket(namespace, address, TCP) as client,
        ):
            listener.bind((address, 0))
            listener.listen()
            async with asyncio.timeout(TIMEOUT):
                await asyncio.get_running_loop().sock_connect(client, listener.getsockname())
                accepted, (source, _) = await asyncio.get_running_loop().sock_accept(listener)
    except OSError:
        return ""
    accepted.close()
    return source


async def resolve(namespace: str, server: str, name: str, kind: str = "A") -> frozenset[str] | None:
    """The addresses; None if the query times out."""
    reply = await _reply(namespace, (server, 53), UDP, _query(name, kind), TIMEOUT)
    return _addresses(reply) if reply else None


@cache
def _query(name: str, kind: str) -> bytes:
    return dns.message.make_query(name, kind).to_wire()


@lru_cache(maxsize=4096)
def _addresses(reply: bytes) -> frozenset[str]:
    return frozenset(record.address for records in dns.message.from_wire(reply).answer for record in records)
