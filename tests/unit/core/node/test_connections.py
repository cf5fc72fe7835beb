"""Sockets between daemons, over the loopback device."""

import asyncio
import errno
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest

from testlib.free_port import free_port
from tulle.core.node.connections import Links
from tulle.errors import UserError
from tulle.mesh.mesh_events import Address, LinkId
from tulle.mesh.views import DialFailure


class Ear:
    """Hears what the sockets tell, and has bytes for them."""

    def __init__(self) -> None:
        self.links = Links(self)
        self.accepting = True
        self.accepted: list[LinkId] = []
        self.dialled: list[LinkId] = []
        self.failed: list[str] = []
        self.heard: dict[LinkId, bytes] = {}
        self.closed: list[tuple[LinkId, str]] = []
        self.to_send: dict[LinkId, list[bytes]] = {}
        self.news = asyncio.Event()

    async def until(self, condition: object) -> None:
        assert callable(condition)
        async with asyncio.timeout(20):
            while not condition():
                self.news.clear()
                await self.news.wait()

    def link_accepted(self, link: LinkId, remote: Address, local: Address) -> bool:
        self.accepted.append(link)
        self.news.set()
        return self.accepting

    def link_dialled(self, link: LinkId, target: Address, local: Address) -> None:
        self.dialled.append(link)
        self.news.set()

    def link_dial_failed(self, target: Address, reason: str, failure: DialFailure) -> None:
        self.failed.append(reason)
        self.news.set()

    def link_received(self, link: LinkId, data: bytes) -> None:
        self.heard[link] = self.heard.get(link, b"") + data
        self.news.set()

    def link_closed(self, link: LinkId, reason: str) -> None:
        self.closed.append((link, reason))
        self.news.set()

    def link_pull(self, link: LinkId) -> bytes:
        waiting = self.to_send.get(link)
        return waiting.pop(0) if waiting else b""


class Couple:
    def __init__(self, here: Ear, there: Ear, address: Address) -> None:
        self.here, self.there, self.address = here, there, address

    async def connect(self) -> tuple[LinkId, LinkId]:
        self.here.links.dial(self.address)
        await self.here.until(lambda: self.here.dialled)
        await self.there.until(lambda: self.there.accepted)
        return self.here.dialled[-1], self.there.accepted[-1]


@pytest.fixture
async def couple() -> AsyncIterator[Couple]:
    here, there = Ear(), Ear()
    port = free_port()
    await there.links.listen("127.0.0.1", port)
    yield Couple(here, there, ("127.0.0.1", port))
    await here.links.close()
    await there.links.close()


async def test_bytes_pass_in_both_directions(couple: Couple) -> None:
    ours, theirs = await couple.connect()
    couple.here.to_send[ours] = [b"one ", b"two"]
    couple.here.links.writable(ours)
    await couple.there.until(lambda: couple.there.heard.get(theirs) == b"one two")
    couple.there.to_send[theirs] = [b"x" * 3_000_000]
    couple.there.links.writable(theirs)
    await couple.here.until(lambda: len(couple.here.heard.get(ours, b"")) == 3_000_000)
    couple.here.links.writable(LinkId(999))


async def test_paused_dials_wait_until_they_are_resumed(couple: Couple) -> None:
    couple.here.links.pause_dials(3600)
    connecting = asyncio.create_task(couple.connect())
    await asyncio.sleep(0.05)
    assert not couple.there.accepted
    couple.here.links.resume_dials()
    await connecting


async def test_a_dial_replaces_an_attempt_at_the_same_address(couple: Couple) -> None:
    couple.here.links.dial(couple.address)
    await couple.connect()
    await asyncio.sleep(0.05)
    assert (len(couple.here.dialled), couple.here.failed) == (1, [])


@pytest.mark.parametrize("iterations", range(10))
async def test_a_dial_does_not_close_a_connection_that_is_opening(couple: Couple, iterations: int) -> None:
    couple.here.links.dial(couple.address)
    for _ in range(iterations):
        await asyncio.sleep(0)
    await couple.connect()
    await asyncio.sleep(0.02)
    assert not couple.here.closed


async def test_a_pause_of_the_dials_ends_by_itself(couple: Couple) -> None:
    couple.here.links.pause_dials(0.01)
    await couple.connect()
    assert not couple.here.failed


async def test_other_ends_send_segments_that_fit_every_path(couple: Couple) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(couple.address) as client:
        couple.here.links.dial(server.getsockname())
        await couple.here.until(lambda: couple.here.dialled)
        with server.accept()[0] as accepted:
            for end in (client, accepted):
                assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 536


async def test_a_working_connection_is_acknowledged(couple: Couple) -> None:
    await couple.connect()
    assert couple.here.links.unacknowledged(0) == []


async def test_no_data_is_pulled_for_a_full_socket(couple: Couple) -> None:
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        couple.here.links.dial(deaf.getsockname())
        await couple.here.until(lambda: couple.here.dialled)
        (link,) = couple.here.dialled
        couple.here.to_send[link] = [bytes(1_000_000) for _ in range(50)]
        couple.here.links.writable(link)
        assert len(couple.here.to_send[link]) > 40


async def test_a_closed_link_is_reported_to_the_other_end_only(couple: Couple) -> None:
    ours, theirs = await couple.connect()
    couple.here.links.close_link(ours)
    couple.here.links.close_link(ours)
    await couple.there.until(lambda: couple.there.closed)
    assert couple.there.closed == [(theirs, "connection reset by peer")]
    assert couple.here.closed == []


async def test_the_closing_message_arrives_before_the_close(couple: Couple) -> None:
    ours, theirs = await couple.connect()
    couple.here.links.close_link(ours, b"because of this")
    await couple.there.until(lambda: couple.there.closed)
    assert couple.there.heard == {theirs: b"because of this"}
    assert couple.there.closed == [(theirs, "connection reset by peer")]
    assert couple.here.closed == []


async def test_earlier_data_arrives_even_without_a_closing_message(couple: Couple) -> None:
    ours, theirs = await couple.connect()
    couple.here.links.close_link(ours, b"")
    couple.there.to_send[theirs] = [b"our part"]
    couple.there.links.writable(theirs)
    assert couple.there.closed == []
    await couple.there.until(lambda: couple.there.closed)
    assert couple.here.heard == {}


async def test_the_receiver_of_a_closing_message_may_close_first(couple: Couple) -> None:
    ours, theirs = await couple.connect()
    couple.here.links.close_link(ours, b"because of this")
    await couple.there.until(lambda: couple.there.heard)
    couple.there.links.close_link(theirs)
    couple.here.links.writable(ours)
    assert couple.there.closed == []
    assert couple.here.closed == []


async def test_a_link_may_be_closed_when_it_could_go_on_writing(
    couple: Couple, monkeypatch: pytest.MonkeyPatch
) -> None:
    problems: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: problems.append(context))
    ours, _ = await couple.connect()
    couple.here.to_send[ours] = [bytes(1_000_000) for _ in range(20)]
    couple.here.links.writable(ours)

    def close(link: LinkId) -> bytes:
        couple.here.links.close_link(link)
        return b""

    monkeypatch.setattr(couple.here, "link_pull", close)
    await couple.there.until(lambda: couple.there.closed)
    await asyncio.sleep(0)
    assert problems == []


async def test_a_connection_may_be_refused(couple: Couple) -> None:
    couple.there.accepting = False
    ours, _ = await couple.connect()
    await couple.here.until(lambda: couple.here.closed)
    assert couple.here.closed[0][0] == ours
    assert couple.there.closed == []


async def test_a_refused_dial_fails_with_a_clear_reason(couple: Couple) -> None:
    await couple.there.links.close()
    couple.here.links.dial(couple.address)
    await couple.here.until(lambda: couple.here.failed)
    assert couple.here.failed == ["connection refused"]


async def test_a_port_in_use(couple: Couple) -> None:
    with pytest.raises(UserError, match=r"TCP port \d+ of 127.0.0.1: address already in use; stop what"):
        await couple.here.links.listen(*couple.address)


async def test_a_peer_that_resets_the_connection_immediately(
    couple: Couple, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel does not tell any more then who the peer was."""
    problems: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: problems.append(context))

    def reset(_socket: socket.socket) -> None:
        raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")

    monkeypatch.setattr(socket.socket, "getpeername", reset, raising=False)
    couple.here.links.dial(couple.address)
    await couple.here.until(lambda: couple.here.failed)
    assert couple.here.failed == ["connection reset by peer"]
    assert (couple.here.dialled, problems) == ([], [])
