"""The client of the engine, when that hangs or is not Docker."""

import asyncio
import socket
from functools import partial
from pathlib import Path

import pytest

from testlib.stand_ins import async_raising
from tulle.errors import Kind, UserError
from tulle.runtimes.docker.client import DockerClient, EngineIsPodman, EngineUnreachable

LIMIT = 3600.0


async def test_a_request_can_be_cancelled_at_the_moment_of_its_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a busy machine, both are due in one turn of the loop. Otherwise the daemon could not stop."""
    engine, loop = DockerClient(str(tmp_path / "socket")), asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(engine.socket)
        listener.listen()
        listener.setblocking(False)
        request = asyncio.create_task(engine.containers(LIMIT))
        connection, _ = await loop.sock_accept(listener)
        with connection:
            await loop.sock_recv(connection, 1)
            loop.call_later(LIMIT + 2, request.cancel)
            clock = loop.time
            monkeypatch.setattr(loop, "time", lambda: clock() + 2 * LIMIT)
            await asyncio.wait([request])
            await engine.close()
    assert request.cancelled()


async def test_podman_is_not_docker_and_is_asked_once(tmp_path: Path) -> None:
    """Each request would keep Podman's service running. Docker may replace it later."""
    engine, requests = DockerClient(str(tmp_path / "socket")), []

    async def respond(header: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\n" + header + b"\r\nConnection: close\r\n\r\n[]")
        writer.close()

    async with await asyncio.start_unix_server(partial(respond, b"Libpod-Api-Version: 5.4.2"), engine.socket):
        for _ in range(2):
            with pytest.raises(EngineIsPodman):
                await engine.containers()
    assert len(requests) == 1
    replacement = tmp_path / "new"
    async with await asyncio.start_unix_server(partial(respond, b"Server: Docker/28.5.2"), replacement):
        replacement.rename(engine.socket)
        assert await engine.containers() == []
    await engine.close()


async def test_a_list_of_volumes_that_hangs_is_reported() -> None:
    """Checks do not report an unreachable engine, but the engine may respond to all other requests."""
    engine = DockerClient("unused")
    engine.get = async_raising(EngineUnreachable(engine.socket, "no answer in time", Kind.SILENT))
    with pytest.raises(UserError, match="docker plugin ls") as raised:
        await engine.local_volumes("label")
    assert not isinstance(raised.value, EngineUnreachable)
