"""Servers in containers and on hosts, and what their clients get."""

import select
import socket
import threading
import time
from contextlib import suppress
from types import TracebackType

from lab.container import PATIENCE
from lab.namespace import Namespace

BRIEF = 0.5
"""Seconds to wait for what must not arrive."""
CONFIRMATIONS = 8
"""A path that fails for half of all connections passes so many once in 256 runs."""
ANSWERED, RESET, SILENT = "answered", "reset", "silent"


class Echo:
    """Returns what it gets on TCP and UDP ports, over IPv4 and IPv6. ``heard``: the datagrams."""

    def __init__(self, place: Namespace, *ports: int) -> None:
        self.heard: list[bytes] = []
        self._sockets: list[socket.socket] = []
        for port in ports:
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                self._sockets.append(one := place.socket(socket.AF_INET6, kind))
                one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                one.bind(("::", port))
                if kind == socket.SOCK_STREAM:
                    one.listen(64)
        self._listening = {one for one in self._sockets if one.type == socket.SOCK_STREAM}
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def __enter__(self) -> Echo:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
        self._thread.join()
        for one in self._sockets:
            one.close()

    def _serve(self) -> None:
        while not self._ended.is_set():
            for one in select.select(self._sockets, [], [], 0.1)[0]:
                with suppress(OSError):  # the client is gone
                    self._answer(one)

    def _answer(self, one: socket.socket) -> None:
        if one in self._listening:
            self._sockets.append(one.accept()[0])
        elif one.type == socket.SOCK_DGRAM:
            data, client = one.recvfrom(65536)
            self.heard.append(data)
            one.sendto(data, client)
        elif data := one.recv(65536):
            one.sendall(data)
        else:
            self._sockets.remove(one)
            one.close()


def attempt(
    client: Namespace, address: object, port: int, udp: bool = False, wait: float = BRIEF, size: int = 1
) -> str:
    """What a client of ``Echo`` gets within some seconds: ANSWERED, RESET or SILENT."""
    family = socket.AF_INET6 if ":" in str(address) else socket.AF_INET
    with client.socket(family, socket.SOCK_DGRAM if udp else socket.SOCK_STREAM) as end:
        end.settimeout(wait)
        try:
            end.connect((str(address), port))
            end.send(b"?" * size)
            return ANSWERED if end.recv(65536) else RESET
        except ConnectionRefusedError:
            return RESET
        except OSError:  # no answer, also to ARP
            return SILENT


def is_allowed(client: Namespace, address: object, port: int, udp: bool = False, size: int = 1) -> bool:
    """Whether a path comes up. An AssertionError if it then fails for one of the next connections."""
    for _ in range(int(PATIENCE / BRIEF)):
        if attempt(client, address, port, udp, size=size) == ANSWERED:
            break
        time.sleep(0.1)
    else:
        return False
    for number in range(1, CONFIRMATIONS + 1):
        result = attempt(client, address, port, udp, wait=PATIENCE, size=size)  # a late reply is no loss
        assert result == ANSWERED, f"{address} port {port} replied, but attempt {number} after it: {result}"
    return True
