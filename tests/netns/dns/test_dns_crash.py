"""Resolvers try TCP twice. A crash of the daemon must not use up both attempts."""

import socket
import sys

import dns.message
import pytest

from lab import Lab, wait_until
from tulle.host.dns.tcp import framed

SERVER = """
import asyncio, pathlib, random, socket
from tulle.host.dns.server import DnsServer
from tulle.names.nameserver import Nameserver
from tulle.names.resolver import Resolver

async def serve():
    resolver = Resolver(Nameserver(1, "tulle.internal"), 1, random.Random(1))
    await DnsServer(resolver, ("127.0.0.1", 53), pathlib.Path("/dev/null")).start()
    slow_to_close = [socket.socket(socket.AF_PACKET, socket.SOCK_RAW) for _ in range(20)]
    await asyncio.Event().wait()

asyncio.run(serve())
"""
ADDRESS = "127.0.0.1", 53


@pytest.mark.slow
def test_the_port_of_a_killed_daemon_closes_before_its_connections(lab: Lab) -> None:
    """The rules in a container hide a refusal, so the second attempt waits for the next daemon."""
    host = lab.container("server")
    host.ip("link set lo up")
    server = host.start(sys.executable, "-c", SERVER)
    wait_until(lambda: host.run("ss", "-Hlnt").stdout, 60, "the server listens")
    with (
        host.socket(socket.AF_INET, socket.SOCK_STREAM) as first,
        host.socket(socket.AF_INET, socket.SOCK_STREAM) as second,
    ):
        first.connect(ADDRESS)
        first.sendall(framed(dns.message.make_query("web", "A").to_wire()))
        assert first.recv(512)
        server.kill()
        assert first.recv(512) == b""
        with pytest.raises(ConnectionRefusedError):
            second.connect(ADDRESS)
