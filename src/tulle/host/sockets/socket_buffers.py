"""Sets the sizes of socket buffers."""

import socket

_FORCED = {socket.SO_SNDBUF: 32, socket.SO_RCVBUF: 33}
"""SO_SNDBUFFORCE and SO_RCVBUFFORCE."""


def set_buffer_size(any_socket: socket.socket, option: int, size: int) -> bool:
    """Set SO_SNDBUF or SO_RCVBUF. Returns whether the buffer has at least this size.

    Root may normally exceed the sysctls net.core.wmem_max and net.core.rmem_max. In a user namespace, such as
    an unprivileged LXC container, it may not, and the buffer can stay smaller.
    """
    try:
        any_socket.setsockopt(socket.SOL_SOCKET, _FORCED[option], size)
    except PermissionError:
        any_socket.setsockopt(socket.SOL_SOCKET, option, size)
        return any_socket.getsockopt(socket.SOL_SOCKET, option) >= size
    return True
