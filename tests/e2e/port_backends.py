"""Servers that reply with their name, and a client for them."""

import socket
import threading
from contextlib import suppress

from lab import Container, Host

CLIENT, CLIENT_6 = "10.99.0.50", "fd99::50"


class Answering:
    """A server in a container, which tells its name and the address of each client."""

    def __init__(self, container: Container, name: str, port: int) -> None:
        self._sockets = [
            container.socket(socket.AF_INET6, kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)
        ]
        self._name = name
        for one in self._sockets:
            one.bind(("::", port))
        self._sockets[0].listen(64)
        for work in (self._tcp, self._udp):
            threading.Thread(target=work, daemon=True).start()

    def close(self) -> None:
        for one in self._sockets:
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)  # else a thread that waits for a client keeps it open
            one.close()

    def _said(self, client: tuple[str, int]) -> bytes:
        return f"{self._name} {client[0].removeprefix('::ffff:')}".encode()

    def _tcp(self) -> None:
        while self._sockets[0].fileno() >= 0:
            try:
                connection, client = self._sockets[0].accept()
            except TimeoutError:
                continue
            except OSError:  # closed
                return
            with connection, suppress(OSError):
                connection.sendall(self._said(client))

    def _udp(self) -> None:
        while self._sockets[1].fileno() >= 0:
            try:
                _, client = self._sockets[1].recvfrom(100)
                self._sockets[1].sendto(self._said(client), client)
            except OSError:  # closed, no request, or no route to the client yet
                continue


def ask(client: Container | Host, address: object, port: int, udp: bool = False, source: int = 0) -> str:
    """What the server says; "" if there is no answer."""
    family = socket.AF_INET6 if ":" in str(address) else socket.AF_INET
    with client.socket(family, socket.SOCK_DGRAM if udp else socket.SOCK_STREAM) as end:
        end.settimeout(3 if udp else 10)  # a lost datagram is not sent again
        try:
            if source:
                end.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
                end.bind(("", source))
            end.connect((str(address), port))
            if udp:
                end.send(b"?")
            return end.recv(100).decode()
        except OSError:
            return ""
