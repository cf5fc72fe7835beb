"""Servers and clients inside namespaces, as sockets of this process: starting a process for each is too slow.

A server greets each client with its own name and the source address that it sees.
"""

import contextlib
import errno
import select
import socket
import threading
import time
from collections.abc import Callable, Hashable, Mapping
from typing import Any

from lab.namespace import Namespace
from lab.wait import SLOWNESS

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
Attempt = tuple[Namespace, object, int, int]
"""Client, address, port, and TCP or UDP."""


def background(work: Callable[..., object], *arguments: object) -> threading.Thread:
    """The work ends when its socket is closed."""

    def until_closed() -> None:
        with contextlib.suppress(OSError):
            work(*arguments)

    thread = threading.Thread(target=until_closed, daemon=True)
    thread.start()
    return thread


def socket_for(place: Namespace, address: object, kind: int) -> socket.socket:
    return place.socket(socket.AF_INET6 if ":" in str(address) else socket.AF_INET, kind)


def listen(place: Namespace, kind: int, port: int, address: str = "::") -> socket.socket:
    server = socket_for(place, address, kind)
    server.settimeout(None)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind((address, port))
    if kind == TCP:
        server.listen(256)
    return server


def serve(cleanup: contextlib.ExitStack, place: Namespace, port: int, address: str = "::") -> None:
    """Over TCP and UDP. After the greeting, TCP returns what it receives."""

    def greeting(client: Any) -> bytes:
        return f"{place.name} {client[0].removeprefix('::ffff:')}\n".encode()

    def talk(connection: socket.socket, client: Any) -> None:
        with connection:
            connection.sendall(greeting(client))
            while data := connection.recv(65536):
                connection.sendall(data)

    def accept(server: socket.socket) -> None:
        while True:
            background(talk, *server.accept())

    def reply(server: socket.socket) -> None:
        while True:
            data, client = server.recvfrom(65536)
            if client is None:  # the socket was shut down
                return
            with contextlib.suppress(OSError):  # the client is unreachable
                server.sendto(greeting(client).ljust(len(data)), client)

    for work, kind in ((accept, TCP), (reply, UDP)):
        server = cleanup.enter_context(listen(place, kind, port, address))
        cleanup.callback(_stop, server, background(work, server))


def _stop(server: socket.socket, thread: threading.Thread) -> None:
    """Closing does not wake the thread, which could then read from a later socket with the same number."""
    with contextlib.suppress(OSError):  # UDP is not connected, but wakes up all the same
        server.shutdown(socket.SHUT_RDWR)
    thread.join(10)


def ask(client: Namespace, address: object, port: int, kind: int = TCP, size: int = 1) -> list[str]:
    """The name of the server and the source that it saw, after ``size`` bytes in both directions."""
    with socket_for(client, address, kind) as connection:
        connection.settimeout(SLOWNESS)
        try:
            connection.connect((str(address), port))
            if kind == UDP:
                connection.send(bytes(size))
                return connection.recv(65536).decode().split()
            greeting = connection.recv(200).decode().split()
            background(connection.sendall, bytes(size))
            while size > 0:
                data = connection.recv(65536)
                assert data, "the server has closed the connection"
                size -= len(data)
        except OSError as error:
            raise AssertionError(f"{client.name} to {address}, port {port}, {kind!r}: {error}") from None
        return greeting


def answered[K: Hashable](attempts: Mapping[K, Attempt], seconds: float = 1.0) -> set[K]:
    """Those of these new connections that get a greeting. All are tried at the same time."""
    waiting: dict[int, tuple[K, socket.socket]] = {}
    poll, found = select.poll(), set()
    with contextlib.ExitStack() as cleanup:
        for key, (client, address, port, kind) in attempts.items():
            connection = cleanup.enter_context(socket_for(client, address, kind))
            connection.setblocking(False)
            if connection.connect_ex((str(address), port)) in (0, errno.EINPROGRESS):
                if kind == UDP:
                    connection.send(b"x")
                waiting[connection.fileno()] = key, connection
                poll.register(connection, select.POLLIN)
        limit = time.monotonic() + seconds
        while waiting and (events := poll.poll(max(0.0, limit - time.monotonic()) * 1000)):
            for number, _ in events:
                poll.unregister(number)
                key, connection = waiting.pop(number)
                with contextlib.suppress(OSError):  # refused
                    if connection.recv(200):
                        found.add(key)
    return found


def is_open(client: Namespace, address: object, port: int, kind: int = TCP) -> bool:
    return bool(answered({0: (client, address, port, kind)}))
