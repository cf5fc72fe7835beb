"""The two directions of a TLS stream are independent."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from lab.certificates import make_certificates
from tulle.host.sockets.streams import PlainStream, TlsStream, copy

Pair = tuple[TlsStream, TlsStream]


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    make_certificates(tmp_path, IPv4Address("127.0.0.1"))
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(tmp_path / "server.pem", tmp_path / "server-key.pem")
    trusting = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    one, other = socket.socketpair()
    with one, other:
        streams = TlsStream(PlainStream(one), trusting, "127.0.0.1"), TlsStream(PlainStream(other), serving)
        await asyncio.gather(*(stream.handshake() for stream in streams))
        yield streams


async def test_a_blocked_sender_still_receives(pair: Pair) -> None:
    """As with `docker run -i cat`, whose input waits until its output is read."""
    client, server = pair
    sending = asyncio.create_task(client.send(bytes(4 << 20)))
    await asyncio.sleep(0)
    await server.send(b"output")
    try:
        assert await asyncio.wait_for(client.receive(), 10) == b"output"
    finally:
        sending.cancel()


async def test_the_end_of_the_input_loses_no_output(pair: Pair) -> None:
    client, server = pair
    data, received = bytes(range(256)) * 4000, bytearray()

    async def send() -> None:
        await client.send(data)
        await client.end()

    async def receive() -> None:
        while part := await client.receive():
            received.extend(part)
            await asyncio.sleep(0.001)

    await asyncio.wait_for(asyncio.gather(send(), receive(), copy(server, server)), 10)
    assert received == data
