"""The Docker client and its event stream, with a real engine that stops and restarts."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence

import pytest

from lab import Lab
from lab.engines import Engine, engines
from tulle.runtimes.docker.client import DockerClient, EngineRefused, EngineUnreachable, Event, Summary
from tulle.runtimes.docker.events_and_restarts import EngineWatcher


async def until[Found](look: Callable[[], Found]) -> Found:
    """The first true thing that ``look`` finds, in this loop and without holding it up."""
    async with asyncio.timeout(60):
        while True:
            if found := look():
                return found
            await asyncio.sleep(0.02)


def _at_least[Found](count: int, things: list[Found]) -> list[Found]:
    return things if len(things) >= count else []


@pytest.fixture
async def client(engine: Engine) -> AsyncGenerator[DockerClient]:
    client = DockerClient(str(engine.socket))
    yield client
    await client.close()


class Heard:
    """Remembers all it is told."""

    def __init__(self) -> None:
        self.lists: list[Sequence[Summary]] = []
        self.events: list[tuple[str, str]] = []

    def on_event(self, event: Event) -> None:
        self.events.append((event.action, event.actor.attributes["name"]))

    def on_resync(self, containers: Sequence[Summary]) -> None:
        self.lists.append(containers)

    async def of(self, name: str, count: int) -> list[str]:
        """The first so many things that happened to a container."""
        return await until(lambda: _at_least(count, [action for action, who in self.events if who == name]))


async def test_containers_are_found_by_id_prefix_and_name(engine: Engine, client: DockerClient) -> None:
    ident = engine.run("found", options=["--hostname", "box", "--label", "a=b"])
    for word in (ident, ident[:7], "found"):
        found = await client.inspect(word)
        assert (found.id, found.name, found.config.hostname) == (ident, "/found", "box")
        assert found.state.running
        assert found.state.pid == engine.pid("found")
    summary = next(one for one in await client.containers() if one.id == ident)
    assert (summary.alive, summary.labels) == (True, {"a": "b"})
    engine.docker("rm", "-f", "found")
    with pytest.raises(EngineRefused, match="No such container: found") as refused:
        await client.inspect("found")
    assert refused.value.status == 404


async def test_names_are_escaped_in_request_paths(client: DockerClient) -> None:
    with pytest.raises(EngineRefused):
        await client.inspect("../images/json?x=")


async def test_a_missing_engine_is_reported_immediately() -> None:
    client = DockerClient("/nonexistent/docker.sock")
    with pytest.raises(EngineUnreachable, match="on /nonexistent/docker"):
        await client.containers()
    await client.close()


async def test_requests_to_a_hung_engine_time_out(engine: Engine) -> None:
    client = DockerClient(str(engine.socket))
    engine.freeze()
    try:
        with pytest.raises(EngineUnreachable, match="no answer in time"):
            await client.request("GET", "/containers/json", timeout=0.3)
    finally:
        engine.thaw()
        await client.close()


async def test_events_are_followed_across_an_engine_restart() -> None:
    with Lab() as lab:
        engine = engines(lab, 1)[0]
        client, heard = DockerClient(str(engine.socket)), Heard()
        watch = EngineWatcher(client)
        watch.add(heard)
        try:
            await watch.start()
            await until(lambda: heard.lists)  # from now on it hears everything
            await asyncio.to_thread(engine.run, "first")
            assert await heard.of("first", 2) == ["create", "start"]
            await asyncio.to_thread(engine.kill)
            await asyncio.to_thread(engine.start)
            lists = await until(lambda: _at_least(2, heard.lists))
            assert [one.state for one in lists[-1]] == ["exited"], "the engine ended it while it started"
            await asyncio.to_thread(engine.run, "second")
            await asyncio.to_thread(engine.docker, "rm", "-f", "second")
            assert await heard.of("second", 5) == ["create", "start", "kill", "die", "destroy"]
        finally:  # what is left open fails a later test
            await watch.stop()
            await client.close()
