"""Probing a lost peer's machine, and the advice for a user who wants to take over its addresses."""

import asyncio
import socket

import pytest

from tulle.core.node.peer_probe import PortState, describe_probe, probe


async def test_the_port_of_a_running_daemon_is_open() -> None:
    server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
    async with server:
        assert await probe(server.sockets[0].getsockname()) is PortState.OPEN


async def test_the_port_of_a_machine_without_a_daemon_is_closed() -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # it does not listen, and nobody else gets the port
        assert await probe(silent.getsockname()) is PortState.CLOSED


async def test_any_other_outcome_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unreachable(*address: object) -> object:
        raise OSError("no route to host")

    monkeypatch.setattr(asyncio, "open_connection", unreachable)
    assert await probe(("10.0.0.1", 6783)) is PortState.SILENT


async def test_a_probe_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tulle.core.node.peer_probe.TIMEOUT", 0.01)
    monkeypatch.setattr(asyncio, "open_connection", lambda *address: asyncio.sleep(60))
    assert await probe(("10.0.0.1", 6783)) is PortState.SILENT


@pytest.mark.parametrize(
    ("door", "said"),
    [
        (PortState.OPEN, "has not connected with this peer ID"),
        (PortState.CLOSED, "no daemon"),
        (PortState.SILENT, "Nothing answers"),
    ],
)
def test_each_probe_result_has_its_advice(door: PortState, said: str) -> None:
    text = describe_probe(("10.0.0.3", 6783), door)
    assert said in text
    assert "10.0.0.3:6783" in text


def test_a_peer_without_a_known_address_has_its_advice() -> None:
    assert "last address is not known" in describe_probe(None, PortState.SILENT)
