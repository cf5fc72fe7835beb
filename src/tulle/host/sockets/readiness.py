"""Waits for sockets in a thread. ``select`` fails for descriptors from 1024 on, which a busy daemon has."""

import select
import socket
from collections.abc import Sequence


def ready_sockets(
    sockets: Sequence[socket.socket], seconds: float, *, to_write: bool = False
) -> list[socket.socket]:
    """The sockets that can be read, or written, or have an error; none after this time."""
    poller = select.poll()
    for sock in sockets:
        poller.register(sock, select.POLLOUT if to_write else select.POLLIN)
    ready = dict(poller.poll(max(seconds, 0) * 1000))
    return [sock for sock in sockets if sock.fileno() in ready]
