"""Waits for sockets with a blocking call, for code that runs in a thread.

It uses ``poll``, because ``select`` fails for descriptors from 1024 on, which a busy daemon has.
"""

import select
import socket
from collections.abc import Sequence


def ready_sockets(
    sockets: Sequence[socket.socket], seconds: float, *, to_write: bool = False
) -> list[socket.socket]:
    """Wait up to ``seconds`` for sockets that are readable (with ``to_write``: writable) or have an error.

    Returns these sockets; an empty list after a timeout.
    """
    poller = select.poll()
    for sock in sockets:
        poller.register(sock, select.POLLOUT if to_write else select.POLLIN)
    ready = dict(poller.poll(max(seconds, 0) * 1000))
    return [sock for sock in sockets if sock.fileno() in ready]
