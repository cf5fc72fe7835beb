"""The client follows the API's protocol. A scripted server produces what a real one rarely does."""

import asyncio
import contextlib
import json
import math
import ssl
from collections.abc import AsyncIterator
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientTimeout, web
from aiohttp.test_utils import TestServer as Server

from lab.certificates import make_certificates
from tulle.features.kubernetes import client as module
from tulle.features.kubernetes.client import Client, Watch
from tulle.resources.kubernetes import Object


def item(name: str, version: int = 1) -> dict[str, Any]:
    return {"metadata": {"name": name, "resourceVersion": str(version)}}


def page(version: int, *names: str, more: str = "") -> web.Response:
    metadata = {"resourceVersion": str(version), "continue": more}
    return web.json_response({"metadata": metadata, "items": list(map(item, names))})


def events(*pairs: tuple[str, object]) -> web.Response:
    return web.Response(
        text="".join(json.dumps({"type": kind, "object": found}) + "\n" for kind, found in pairs)
    )


class Script:
    """A watch whose requests the test answers one by one."""

    def __init__(self, account: Path) -> None:
        self.account = account
        self.watch: Watch[Object]
        self._requests: asyncio.Queue[tuple[web.Request, asyncio.Future[web.Response]]] = asyncio.Queue()
        self._response: asyncio.Future[web.Response]

    async def handle(self, request: web.Request) -> web.Response:
        response = asyncio.get_running_loop().create_future()
        self._requests.put_nowait((request, response))
        return await response

    async def next(self, response: web.Response | None = None) -> web.Request:
        """Answer the last request, and return the next one."""
        if response is not None:
            self._response.set_result(response)
        request, self._response = await asyncio.wait_for(self._requests.get(), 60)
        return request


@pytest.fixture
async def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Script]:
    monkeypatch.setattr(module, "FIRST_PAUSE", 0.001)
    (tmp_path / "token").write_text("first")
    (tmp_path / "namespace").write_text("kube-system")
    made, app = Script(tmp_path), web.Application()
    app.router.add_get("/things", made.handle)
    async with Server(app) as server:
        client = Client(f"http://{server.host}:{server.port}", tmp_path)
        made.watch = Watch(client, "/things", Object, lambda key: None)
        task = asyncio.create_task(made.watch.run())
        yield made
        task.cancel()
        await asyncio.wait([task])
        await client.close()


async def test_a_list_is_paged_and_applies_only_when_it_is_complete(script: Script) -> None:
    assert "limit" in (await script.next()).query
    assert (await script.next(page(5, "a", more="rest"))).query["continue"] == "rest"
    assert not script.watch.is_complete
    throttled = web.Response(status=429, headers={"Retry-After": "0"})
    assert (await script.next(throttled)).query["continue"] == "rest"
    assert "continue" not in (await script.next(web.json_response({"message": "expired"}, status=410))).query
    await script.next(page(7, "b", more="rest"))
    assert (await script.next(page(7, "c"))).query["resourceVersion"] == "7"
    assert script.watch.objects.keys() == {"b", "c"}


async def test_a_watch_resumes_at_its_bookmark_and_lists_again_when_that_expires(script: Script) -> None:
    await script.next()
    await script.next(page(1, "a", "b"))
    changes = events(("ADDED", item("c", 2)), ("DELETED", item("a", 3)), ("BOOKMARK", item("", 9)))
    assert (await script.next(changes)).query["limit"] == "1"
    assert (await script.next(page(12))).query["resourceVersion"] == "9"
    assert "watch" not in (await script.next(events(("ERROR", {"code": 410, "message": "too old"})))).query
    assert script.watch.objects.keys() == {"b", "c"}
    await script.next(page(20, "c"))
    assert script.watch.objects.keys() == {"c"}
    assert not script.watch.problem


async def test_a_rotated_token_is_used_and_a_refusal_is_reported(script: Script) -> None:
    assert (await script.next()).headers["Authorization"] == "Bearer first"
    (script.account / "token").write_text("second")
    request = await script.next(web.json_response({"message": "Unauthorized"}, status=401))
    assert request.headers["Authorization"] == "Bearer second"
    assert script.watch.problem == "the API server responds 401: Unauthorized"
    await script.next(page(1))
    await script.next(events())
    assert not script.watch.problem


@pytest.mark.gate
async def test_versions_that_have_gone_back_cause_a_list(script: Script) -> None:
    """As after a restore of etcd."""
    restores = []
    script.watch.on_restore = lambda: restores.append(True)
    await script.next()
    await script.next(page(200, "lost"))
    await script.next(events())
    assert "watch" not in (await script.next(page(100))).query
    assert (await script.next(page(101, "new"))).query["resourceVersion"] == "101"
    assert (script.watch.objects.keys(), restores) == ({"new"}, [True])


async def test_silence_causes_a_list(script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_WATCH_TIMEOUT", ClientTimeout(sock_read=0.5))
    await script.next()
    while True:
        watch = await script.next(page(1))
        with contextlib.suppress(ConnectionError):
            await web.StreamResponse().prepare(watch)
        request = await script.next()
        if request.query["limit"] != "1":  # otherwise even the headers were late, and the watch resumes
            break
    assert "watch" not in request.query


async def test_failing_watches_back_off_and_are_reported(
    script: Script, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = []
    monkeypatch.setattr(module, "STABLE", math.inf)
    monkeypatch.setattr(module.random, "uniform", lambda low, high: pauses.append(high) or low)
    await script.next()
    for _ in range(4):
        await script.next(page(1))
        assert (
            "watch" not in (await script.next(events(("ERROR", {"code": 500, "message": "no leader"})))).query
        )
        assert script.watch.problem == "the API server ended a watch: no leader"
    assert [pause for pause in pauses if pause < 1] == [0.002, 0.004, 0.008, 0.016]
    await script.next(page(1))
    throttled = events(("ERROR", {"code": 429, "message": "too many requests"}))
    assert (await script.next(throttled)).query["limit"] == "1", "it resumes without a list"


async def test_each_request_waits_for_retry_after(script: Script) -> None:
    await script.next()
    clock = asyncio.get_running_loop().time
    refused_at = clock()
    await script.next(web.Response(status=429, headers={"Retry-After": "1"}))
    assert clock() >= refused_at + 1
    assert not script.watch.problem


async def test_an_authority_needs_no_key_usage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create_context = ssl.create_default_context

    def as_in_python_3_13(cafile: Path) -> ssl.SSLContext:
        context = create_context(cafile=cafile)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", as_in_python_3_13)
    make_certificates(tmp_path, IPv4Address("127.0.0.1"))
    (tmp_path / "ca.pem").rename(tmp_path / "ca.crt")
    for name in ("namespace", "token"):
        (tmp_path / name).write_text("tulle")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server-key.pem")
    server = Server(web.Application())
    await server.start_server(ssl=tls)
    client = Client(f"https://127.0.0.1:{server.port}", tmp_path)
    try:
        assert await client.get("/missing", Object) is None
    finally:
        await client.close()
        await server.close()
