import asyncio
import socket
from pathlib import Path

import dns.message
import pytest

from host.dns.fake_dns import free_port, resolv_conf, says, serving, until, world
from tulle.host.dns import tcp as module
from tulle.host.dns.server import DnsServer

NOWHERE = Path("/nonexistent/resolv.conf")


def framed(data: bytes) -> bytes:
    return len(data).to_bytes(2, "big") + data


def query(name: str, rtype: str = "A") -> bytes:
    return framed(dns.message.make_query(name, rtype).to_wire())


async def answer(reader: asyncio.StreamReader) -> dns.message.Message:
    size = int.from_bytes(await reader.readexactly(2), "big")
    return dns.message.from_wire(await reader.readexactly(size))


async def connect(server: DnsServer) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection(*server.listen)


async def test_several_queries_of_a_connection_are_answered_in_order(tmp_path: Path) -> None:
    port = free_port()
    async with (
        world(port, only=says("hello")),
        serving(resolv_conf(tmp_path, "127.0.0.2"), upstream_port=port) as server,
    ):
        reader, writer = await connect(server)
        names = ["db.", "www.example.org.", "many.", "nobody."]
        writer.write(b"".join(query(name, "TXT" if "example" in name else "A") for name in names))
        answers = [await answer(reader) for _ in names]
        assert [str(each.question[0].name) for each in answers] == names
        assert [sum(map(len, each.answer)) for each in answers] == [1, 1, 100, 0]
        writer.close()


async def test_a_query_may_come_in_pieces() -> None:
    async with serving(NOWHERE) as server:
        reader, writer = await connect(server)
        for byte in query("db."):
            writer.write(bytes((byte,)))
            await writer.drain()
        assert len((await answer(reader)).answer) == 1
        writer.close()


@pytest.mark.parametrize(
    "scrap", [b"", b"\0", b"\0\x05abc", framed(b""), framed(b"short"), framed(b"\0\1\x80" + bytes(9))]
)
async def test_a_truncated_query_closes_only_its_own_connection(scrap: bytes) -> None:
    async with serving(NOWHERE) as server:
        reader, writer = await connect(server)
        writer.write(scrap)
        writer.write_eof()
        assert await reader.read() == b""
        writer.close()
        reader, writer = await connect(server)
        writer.write(query("db."))
        assert (await answer(reader)).answer
        writer.close()


async def test_a_silent_client_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "IDLE_AFTER", 0.05)
    async with serving(NOWHERE) as server:
        reader, writer = await connect(server)
        with pytest.raises(ConnectionError):
            await gone(reader)
        writer.close()


async def test_a_client_that_does_not_read_its_answers_is_disconnected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "IDLE_AFTER", 0.2)
    async with serving(NOWHERE) as server:
        _, writer = await connect(server)
        _, tcp = server._ports[0]
        writer.write(query("many.") * 20_000)
        await until(lambda: tcp._connections)
        await until(lambda: not tcp._connections)
        writer.transport.abort()


async def test_another_client_replaces_the_one_that_is_idle_longest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_CONNECTIONS", 2)
    async with serving(NOWHERE) as server:
        held = [await connect(server) for _ in range(2)]
        for reader, writer in held:
            writer.write(query("db."))
            await answer(reader)
        held.append(await connect(server))
        reader, writer = held.pop(0)
        with pytest.raises(ConnectionError):
            await gone(reader)
        writer.close()
        for reader, writer in held:
            writer.write(query("db."))
            assert (await answer(reader)).answer
            writer.close()


@pytest.mark.parametrize("iterations", range(5))
async def test_a_server_that_stops_answers_every_client_that_has_connected(iterations: int) -> None:
    """The connection is in the backlog at first, and is set up during the next iterations of the loop."""
    async with serving(NOWHERE) as server:
        client = socket.create_connection(server.listen)
        client.sendall(query("db."))
        client.shutdown(socket.SHUT_WR)
        for _ in range(iterations):
            await asyncio.sleep(0)
        server.stop_listening()
        await until(lambda: server.is_idle)
    reader, writer = await asyncio.open_connection(sock=client)
    assert (await answer(reader)).answer
    writer.close()


async def test_a_full_backlog_displaces_no_client_before_its_answer() -> None:
    """A restart leaves more connections in the kept socket than the server may have open."""
    async with serving(NOWHERE) as server:
        clients = [socket.create_connection(server.listen) for _ in range(module.MAX_CONNECTIONS + 1)]
        for client in clients:
            client.sendall(query("db."))
        for client in clients:
            reader, writer = await asyncio.open_connection(sock=client)
            assert (await answer(reader)).answer
            writer.close()


async def gone(reader: asyncio.StreamReader) -> None:
    """Wait until the server has closed; a reset or a plain end, whichever the kernel makes of it."""
    if await reader.read() == b"":
        raise ConnectionError("closed")
