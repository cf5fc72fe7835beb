"""Handles one request to the Docker API proxy. Most are forwarded unchanged.

``create`` adds the wait helper, and ``commit`` removes it. ``start``, ``restart`` and ``exec`` wait until the
container is attached. With ``--rewrite-inspect``, ``inspect`` shows the tulle address.

The *wait helper* is an entrypoint that delays the container's command until ``gate`` has attached it.
``request.begun`` is the part of a body that was read with the head.
"""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from tulle.errors import StorageError, UserError
from tulle.host.sockets.streams import Stream, copy
from tulle.runtimes.docker.client import DockerClient, EngineRefused, Inspected
from tulle.runtimes.docker.daemon_api import DaemonApi
from tulle.runtimes.docker.proxy.create_request import (
    HELPER,
    JoinOptions,
    rewritten,
    rewritten_commit,
    rewritten_host_config,
)
from tulle.runtimes.docker.proxy.http_message import (
    Malformed,
    Request,
    Response,
    read_request,
    read_response,
    refusal,
)
from tulle.runtimes.docker.proxy.inspect_response import rewritten_inspection
from tulle.runtimes.docker.proxy.json_fields import words
from tulle.runtimes.docker.start_gate import Outcome, StartGate, Waiting

_CHECK_AFTER = 0.5
"""Seconds between checks of a starting container, while its wait helper has not reported a result."""

_REQUEST_TIMEOUT = 60.0
"""Seconds for the head of a request."""

_LINGER = 1.0
"""Seconds for a client to read the response and disconnect."""

_HANDLED = re.compile(
    r"(?:/v[0-9.]+)?/(?:(?P<action>containers/create|commit)"
    r"|containers/(?P<name>[^/]+)/(?P<container_action>start|restart|json|exec))\Z"
)
"""The paths of these requests, after an optional API version. ``json`` is the action of ``inspect``."""
_METHODS = {"json": "GET"}
"""The HTTP method of each action in ``_HANDLED``, if it is not POST."""


@dataclass(frozen=True, slots=True)
class Handler:
    """Each call of ``serve`` handles one request.

    ``engine`` is for the proxy's own API calls, and ``dial`` opens the connection for a client's request.
    ``joining`` has the options for attaching containers.
    """

    daemon: DaemonApi
    engine: DockerClient
    gate: StartGate
    joining: JoinOptions
    dial: Callable[[], Awaitable[Stream]]

    async def serve(self, client: Stream, received: Callable[[], None] = lambda: None) -> None:
        """Serve one request. Calls ``received`` when the request's head has arrived.

        Raises OSError if the client disconnects or sends nothing for too long.
        """
        try:
            async with asyncio.timeout(_REQUEST_TIMEOUT):
                request = await read_request(client)
            if request is not None:
                received()
                await self._forward(request, client)
        except Malformed as error:
            await _send_last(refusal(error.status, str(error)), client)

    async def _forward(self, request: Request, client: Stream) -> None:
        try:
            engine = await self.dial()
        except OSError as error:
            reason = f"tulle's proxy cannot reach Docker: {error}; is it running?"
            await _send_last(refusal(502, reason), client)
            return
        try:
            await self._handle(request, client, engine)
        except UserError as error:
            await _send_last(refusal(error.status, str(error)), client)
        finally:
            engine.close()

    async def _handle(self, request: Request, client: Stream, engine: Stream) -> None:
        match _action(request):
            case ("containers/create", _):
                await self._create(request, client, engine)
            case ("commit", _):
                await self._commit(request, client, engine)
            case ("start" | "restart", name):
                await self._start(name, request, client, engine)
            case ("exec", name):
                # Inspect the container only if some container is being attached.
                if self.gate.waiting() and (found := await self._find(name)):
                    await self.gate.wait_attached(found.id)
                await _relay(request.head() + request.begun, client, engine)
            case ("json", _) if self.joining.options.rewrite_inspect:
                await self._inspect(request, client, engine)
            case _:
                await _relay(request.head() + request.begun, client, engine)

    async def _create(self, request: Request, client: Stream, engine: Stream) -> None:
        body = await request.read_body(client)
        name = request.parameter("name").lstrip("/")
        await _relay(request.with_body(await self._rewritten_creation(body, name)), client, engine)

    async def _rewritten_creation(self, body: bytes, name: str) -> bytes:
        """The changed body of a create request. An invalid body is unchanged, so the engine reports it."""
        asked = _object(body)
        if asked is None or not isinstance(image := asked.get("Image"), str) or not image:
            return body
        try:
            found = await self.engine.request("GET", f"/images/{quote(image, safe='/:@')}/json")
        except EngineRefused:
            return body
        image_config = (_object(found) or {}).get("Config") or {}
        changed = rewritten(asked, image_config, name, self.joining)
        return body if changed is None else _encoded(changed, body)

    async def _commit(self, request: Request, client: Stream, engine: Stream) -> None:
        """Remove the wait helper from an image that is created from a container."""
        body = await request.read_body(client)
        try:
            container = quote(request.parameter("container"))
            found = await self.engine.request("GET", f"/containers/{container}/json")
            config = (_object(found) or {})["Config"]
        except EngineRefused, KeyError:
            config = {}
        if (words(config, "Entrypoint") or [""])[0] == HELPER:
            body = _encoded(rewritten_commit(_object(body), config), body)
        await _relay(request.with_body(body), client, engine)

    async def _start(self, name: str, request: Request, client: Stream, engine: Stream) -> None:
        body = await request.read_body(client)
        found = await self._find(name)
        if found is None or (found.config.entrypoint or [""])[0] != HELPER:
            await _relay(request.with_body(body), client, engine)
            return
        host_config = _object(body)  # old clients send one, which replaces the create request's HostConfig
        if host_config:
            body = _encoded(rewritten_host_config(host_config, self.joining), body)
        with self.gate.expect(found.id) as waiting:  # a future for the outcome of this start
            await engine.send(request.with_body(body))
            response = await read_response(engine, request.method)
            if response.status == 204:  # the container was started
                outcome = await self._start_result(found.id, waiting)
                if outcome.status:  # an error
                    response = refusal(outcome.status, outcome.problem)
        await _send_last(response, client)

    async def _find(self, name: str) -> Inspected | None:
        """Inspect a container. None if the engine refuses; the client's own request then gets the reason."""
        try:
            return await self.engine.inspect(name)
        except EngineRefused:
            return None

    async def _start_result(self, container_id: str, waiting: Waiting) -> Outcome:
        """Wait until the container's command runs or has failed, or the container has exited.

        An empty ``Outcome`` means that there is no error for the client.
        """
        while True:
            done, _ = await asyncio.wait({waiting}, timeout=_CHECK_AFTER)
            if done:
                return waiting.result()
            pid = await self._pid(container_id)
            if waiting.done() or self.gate.is_connected(container_id):
                continue  # the helper has reached the gate, so its result has come or will come
            if not pid:  # the container has exited
                return Outcome()
            if not _is_starting(pid):  # the helper cannot connect, for example because of SELinux
                return await self._attached_from_outside(container_id)

    async def _attached_from_outside(self, container_id: str) -> Outcome:
        """Attach a container whose command is already running, because its helper did not reach the gate."""
        try:
            await self.gate.attach(container_id)
        except (UserError, StorageError) as error:
            return Outcome(500, str(error)) if await self._pid(container_id) else Outcome()
        return Outcome()

    async def _pid(self, container_id: str) -> int:
        """The first process of a container; 0 if it does not run."""
        found = await self._find(container_id)
        return found.state.pid if found is not None else 0

    async def _inspect(self, request: Request, client: Stream, engine: Stream) -> None:
        await engine.send(request.head() + request.begun)
        response = await read_response(engine, request.method)
        if response.status == 200:
            containers = (await self.daemon.report()).containers
            body = rewritten_inspection(response.body, containers)
            response = Response(response.status, response.headers, body, response.reason)
        await _send_last(response, client)


def _action(request: Request) -> tuple[str, str] | None:
    """The action that a request needs here, and its container; None: it is only forwarded."""
    found = _HANDLED.match(request.path)
    if found is None:
        return None
    action = found["action"] or found["container_action"]
    if request.method != _METHODS.get(action, "POST"):
        return None
    return action, unquote(found["name"] or "")


async def _relay(request: bytes, client: Stream, engine: Stream) -> None:
    """Send a request, and copy in both directions until the response ends or the client disconnects."""
    await engine.send(request)
    to_engine = asyncio.create_task(copy(client, engine))
    to_client = asyncio.create_task(copy(engine, client))
    try:
        done, _ = await asyncio.wait({to_engine, to_client}, return_when=asyncio.FIRST_COMPLETED)
        if to_client not in done:
            to_engine.result()  # raises if the client has aborted, not only finished sending
            await to_client
        to_client.result()
        await asyncio.wait({to_engine}, timeout=_LINGER)
    finally:
        for task in (to_engine, to_client):
            task.cancel()
        await asyncio.gather(to_engine, to_client, return_exceptions=True)


async def _send_last(response: Response, client: Stream) -> None:
    """Send the last response, and discard the client's input until it disconnects or ``_LINGER`` expires.

    Closing a socket with unread input would reset the connection, and the client could lose the response.
    """
    await client.send(response.encode())
    await client.end()
    with suppress(TimeoutError):
        async with asyncio.timeout(_LINGER):
            while await client.receive():
                pass


def _object(body: bytes) -> dict[str, Any] | None:
    """The JSON object in a body; None if it is something else."""
    try:
        found = json.loads(body)
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) else None


def _encoded(changed: dict[str, Any], original: bytes) -> bytes:
    try:
        return json.dumps(changed, allow_nan=False).encode()
    except ValueError:  # NaN or infinity, which is not valid JSON, so the engine refuses the original
        return original


def _is_starting(pid: int) -> bool:
    """Whether a container's first process is still runc or the wait helper, and not yet its command."""
    try:
        line = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return False
    return line[0] == HELPER.encode() or (line[0].endswith(b"runc") and line[1:2] == [b"init"])
