"""The client of the engine, when that hangs."""

import asyncio
import socket
from pathlib import Path

import pytest

from tulle.runtimes.docker.client import DockerClient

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
