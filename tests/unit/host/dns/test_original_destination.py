"""The sockets that are opened in a container for forwarded queries."""

import errno
import socket
from collections.abc import Callable
from ipaddress import IPv4Address

import pytest

from tulle.host.containers import netns_lookup
from tulle.host.dns import original_destination
from tulle.host.dns.original_destination import OriginalServers
from tulle.networks.container_reference import AttachmentId
from tulle.networks.endpoints import Container


async def test_a_query_fails_only_if_no_socket_can_be_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    descriptors = iter(range(2))  # for the first batch, and half of the second

    def open_socket(version: int, kind: socket.SocketKind) -> socket.socket:
        if next(descriptors, None) is None:
            raise OSError(errno.EMFILE, "Too many open files")
        return socket.socket(socket.AF_INET, kind)

    async def run_here[Result](container: Container, work: Callable[[], Result]) -> Result:
        return work()

    monkeypatch.setattr(original_destination, "unredirected_socket", open_socket)
    monkeypatch.setattr(netns_lookup, "run_inside", run_here)
    servers = OriginalServers(IPv4Address("169.254.53.53"))
    key = Container(AttachmentId("web"), "web", "web"), socket.SOCK_DGRAM
    try:
        for _ in range(2):
            (await servers._sockets_in(key)).spare.pop().close()
        with pytest.raises(OSError, match="Too many open files"):
            await servers._sockets_in(key)
    finally:
        await servers.stop()
