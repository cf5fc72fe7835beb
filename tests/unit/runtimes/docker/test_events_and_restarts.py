"""The event stream of a misbehaving engine. Real engines are tested in tests/docker."""

import asyncio
import json
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from aiohttp import web

from tulle.errors import Kind
from tulle.runtimes.docker import events_and_restarts as engine_events
from tulle.runtimes.docker.client import (
    DockerClient,
    EngineRefused,
    EngineStopped,
    EngineUnreachable,
    Event,
    Summary,
)
from tulle.runtimes.docker.events_and_restarts import EngineWatcher

ID = "ab" * 32


class FakeEngine:
    """Answers /events with ``lines`` and then waits, or ends the answer; remembers what it was asked."""

    def __init__(self, path: Path) -> None:
        self.path = str(path / "docker.sock")
        self.lines: list[bytes] = []
        self.ends = False
        self.asked: list[dict[str, str]] = []
        self.list_status = 200
        self.answers = asyncio.Event()
        self.answers.set()

    async def __aenter__(self) -> FakeEngine:
        app = web.Application()
        app.add_routes([web.get("/events", self.events), web.get("/containers/json", self.list)])
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await self._runner.setup()
        self.site = web.UnixSite(self._runner, self.path)
        await self.site.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runner.cleanup()

    async def events(self, request: web.Request) -> web.StreamResponse:
        self.asked.append(dict(request.query))
        answer = web.StreamResponse()
        await answer.prepare(request)
        for line in self.lines:
            await answer.write(line)
        if not self.ends:
            await asyncio.Event().wait()
        return answer

    async def list(self, request: web.Request) -> web.Response:
        await self.answers.wait()
        containers = [{"Id": ID, "Names": ["/web"], "State": "running"}]
        return web.json_response(containers, status=self.list_status, headers={"Connection": "close"})


async def until(done: Callable[[], bool]) -> None:
    while not done():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


class Heard:
    """Counts; ``enough`` is set at so many events, or at so many lists."""

    def __init__(self, events: int, lists: int) -> None:
        self.events: list[Event] = []
        self.lists: list[Sequence[Summary]] = []
        self.enough = asyncio.Event()
        self._wanted = (events, lists)

    def on_event(self, event: Event) -> None:
        self.events.append(event)
        self._count()

    def on_resync(self, containers: Sequence[Summary]) -> None:
        self.lists.append(containers)
        self._count()

    def _count(self) -> None:
        if (len(self.events), len(self.lists)) >= self._wanted and len(self.lists) >= self._wanted[1]:
            self.enough.set()


def line(action: str, time: int) -> bytes:
    actor = {"ID": ID, "Attributes": {"name": "web"}}
    return (
        json.dumps({"Type": "container", "Action": action, "Actor": actor, "timeNano": time}).encode() + b"\n"
    )


async def follow(engine: FakeEngine, heard: Heard) -> None:
    """Until enough was heard."""
    client = DockerClient(engine.path)
    watch = EngineWatcher(client)
    watch.add(heard)
    await watch.start()
    try:
        async with asyncio.timeout(30):
            await heard.enough.wait()
    finally:
        await watch.stop()
        await client.close()


async def test_a_burst_of_a_thousand_events_arrives_in_order(tmp_path: Path) -> None:
    async with FakeEngine(tmp_path) as engine:
        engine.lines = [b"".join(line("die", number) for number in range(1000))]
        heard = Heard(1000, 1)
        await follow(engine, heard)
    assert [event.time for event in heard.events] == list(range(1000))
    assert [one.id for one in heard.lists[0]] == [ID]
    assert "container" in json.loads(engine.asked[0]["filters"])["type"]


async def test_after_a_gap_events_since_the_newest_are_requested(tmp_path: Path) -> None:
    async with FakeEngine(tmp_path) as engine:
        engine.lines, engine.ends = [line("start", 7_000_000_021), line("die", 5)], True
        await follow(engine, Heard(2, 2))
    assert "since" not in engine.asked[0]
    assert engine.asked[1]["since"] == "7.000000021"


@pytest.mark.parametrize("nonsense", [b"{\n", b"[]\n", b'{"Actor": 3}\n', b"x" * (2 << 20), b'"\xff"\n'])
async def test_a_malformed_event_stream_is_reopened(tmp_path: Path, nonsense: bytes) -> None:
    async with FakeEngine(tmp_path) as engine:
        engine.lines = [nonsense]
        heard = Heard(0, 2)
        await follow(engine, heard)
    assert heard.events == []


async def test_an_error_has_the_engines_message(tmp_path: Path) -> None:
    async with FakeEngine(tmp_path) as engine:
        engine.list_status = 500
        client = DockerClient(engine.path)
        with pytest.raises(EngineRefused, match=ID) as refused:
            await client.containers()
        assert refused.value.status == 500
        await client.close()


async def test_a_socket_where_nobody_listens_is_unreachable(tmp_path: Path) -> None:
    async with FakeEngine(tmp_path) as engine:
        pass
    client = DockerClient(engine.path)
    with pytest.raises(EngineUnreachable):
        await client.containers()
    await client.close()


async def test_an_engine_that_hangs_is_noticed_and_comes_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine_events, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(engine_events, "RESPONSE_TIMEOUT", 0.05)
    async with FakeEngine(tmp_path) as fake:
        engine = DockerClient(fake.path)
        watch = EngineWatcher(engine)
        await watch.start()
        await until(lambda: watch.connected)
        fake.answers.clear()
        await until(lambda: watch.hangs)
        fake.answers.set()
        await until(lambda: not watch.problem)
        assert len(fake.asked) == 1, "its events were followed all the time"
        await watch.stop()
        await engine.close()


async def test_a_restart_logs_no_warning_and_leaves_no_problem(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with FakeEngine(tmp_path) as stopping:
        engine = DockerClient(stopping.path)
        watch = EngineWatcher(engine)
        await watch.start()
        await until(lambda: watch.connected)
        await stopping.site.stop()
        await watch._check_responds()
        assert watch.problem
    async with FakeEngine(tmp_path) as started:
        await until(lambda: bool(started.asked) and watch.connected)
        assert not watch.problem
        await watch.stop()
        await engine.close()
    assert "WARNING" not in [record.levelname for record in caplog.records if record.name.startswith("tulle")]


async def test_a_boot_logs_one_line_without_a_remedy(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "tulle")
    errors = [EngineStopped(), EngineUnreachable("docker.sock", "no answer in time", Kind.SILENT)]
    watch = EngineWatcher(SimpleNamespace(events=Mock(side_effect=errors)))
    for error in errors:
        await watch._try_to_follow()
        assert watch.problem == str(error)
    assert caplog.messages == ["waiting for Docker"]
