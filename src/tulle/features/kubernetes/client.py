"""A client for the Kubernetes API, with the service account of the daemon's pod.

It follows the API's documentation: lists are paged, a watch resumes at its last version or bookmark and lists
again when that has expired, throttled requests wait for ``Retry-After``, and the token is read for each
request because kubelet rotates it. The generated client libraries build an object for each field of each pod;
msgspec skips the fields that tulle does not need, and aiohttp is loaded anyway.
"""

import asyncio
import logging
import os
import random
import ssl
from collections.abc import AsyncIterator, Callable, Mapping, Set
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Generic, TypeVar

import aiohttp
import msgspec

from tulle.errors import UserError
from tulle.host.tasks import log_error
from tulle.resources.kubernetes import KeyValues, Object

log = logging.getLogger(__name__)
T = TypeVar("T", bound=Object)

ACCOUNT = Path("/run/secrets/kubernetes.io/serviceaccount")
NODES = "/api/v1/nodes"
PAGE_SIZE = 100
"""The event loop unpacks and decodes a page in one step."""
WATCH_SECONDS = 300
"""The server ends a watch after one to two times as long."""
FIRST_PAUSE, MAX_PAUSE = 0.25, 8.0
"""Seconds between attempts, which double."""
_MAX_RETRY_AFTER = 60.0
_REQUEST_TIMEOUT = aiohttp.ClientTimeout(total=60, connect=5)
MAX_SILENCE = 90
"""Seconds. Bookmarks arrive every minute, so a silent watch is probably dead."""
_WATCH_TIMEOUT = aiohttp.ClientTimeout(connect=5, sock_read=MAX_SILENCE)
FORBIDDEN, NOT_FOUND, CONFLICT, EXPIRED, THROTTLED = 403, 404, 409, 410, 429


class ApiError(UserError):
    """A request has failed. ``code`` is its HTTP status; 0 if there was no valid response."""

    def __init__(self, text: str, code: int = 0, retry_after: float = 0.0) -> None:
        super().__init__(text, 503)
        self.code, self.retry_after = code, retry_after

    @property
    def is_forbidden(self) -> bool:
        return self.code == FORBIDDEN


class _ListMetadata(msgspec.Struct, rename="camel"):
    resource_version: str = ""
    next_page: str = msgspec.field(name="continue", default="")


class _Envelope(msgspec.Struct):
    """A list, an object or an error, of which only these fields are decoded."""

    metadata: _ListMetadata = msgspec.field(default_factory=_ListMetadata)
    items: list[msgspec.Raw] | None = None
    message: str = ""
    code: int = 0


class _Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


class Client:
    """Requests raise ApiError."""

    def __init__(self, server: str, account: Path, tls: ssl.SSLContext | bool = True) -> None:
        self._server, self._token = server, account / "token"
        self.namespace = (account / "namespace").read_text().strip()
        self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls))

    @classmethod
    def in_cluster(cls) -> "Client":
        """Raises UserError outside of a pod."""
        try:
            host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
            tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
            return cls(f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}", ACCOUNT, tls)
        except (KeyError, OSError):
            raise UserError(
                "--kubernetes works only in a pod with a service account; install tulle with"
                " `kubectl apply -f tulle.yaml`"
            ) from None

    async def close(self) -> None:
        await self._session.close()

    def own(self, resource: str) -> str:
        """The path of the "secrets" or "configmaps" in the daemon's namespace."""
        return f"/api/v1/namespaces/{self.namespace}/{resource}"

    async def get(self, path: str, kind: type[T]) -> T | None:
        """None if there is no such object."""
        try:
            async with self._request("GET", path) as response:
                return msgspec.json.decode(await response.read(), type=kind)
        except ApiError as error:
            if error.code != NOT_FOUND:
                raise
            return None

    async def update(self, path: str, data: Mapping[str, str | None], version: str = "") -> bool:
        """Set or remove (None) keys of a Secret or ConfigMap. False if it no longer has this ``version``."""
        patch = {"data": data, "metadata": {"resourceVersion": version} if version else {}}
        try:
            async with self._request("PATCH", path, body=msgspec.json.encode(patch)) as response:
                msgspec.json.decode(await response.read(), type=KeyValues)
        except ApiError as error:
            if error.code != CONFLICT:
                raise
            return False
        return True

    async def pages(
        self, path: str, kind: type[T], query: Mapping[str, str]
    ) -> AsyncIterator[tuple[list[T], str]]:
        """The objects of each page of a list, and the version of the list."""
        paging = {"limit": str(PAGE_SIZE)}
        while True:
            try:
                async with self._request("GET", path, {**query, **paging}) as response:
                    page = msgspec.json.decode(await response.read(), type=_Envelope)
                    items = [msgspec.json.decode(item, type=kind) for item in page.items or ()]
            except ApiError as error:
                if error.code != THROTTLED or "continue" not in paging:
                    raise
                await asyncio.sleep(error.retry_after or FIRST_PAUSE)  # starting again would only add load
                continue
            yield items, page.metadata.resource_version
            if not page.metadata.next_page:
                return
            paging["continue"] = page.metadata.next_page

    async def watch(
        self, path: str, query: Mapping[str, str], version: str, connected: Callable[[], None]
    ) -> AsyncIterator[tuple[str, msgspec.Raw, str]]:
        """The type, the object and the version of each event after ``version``."""
        query = {
            **query,
            "watch": "1",
            "allowWatchBookmarks": "true",
            "resourceVersion": version,
            "timeoutSeconds": str(random.randint(WATCH_SECONDS, 2 * WATCH_SECONDS)),
        }
        async with self._request("GET", path, query, timeout=_WATCH_TIMEOUT) as response:
            connected()
            rest = b""
            async for chunk in response.content.iter_any():
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    event = msgspec.json.decode(line, type=_Event)
                    envelope = msgspec.json.decode(event.object, type=_Envelope)
                    if event.type == "ERROR":  # a new list cures all of them
                        raise ApiError(f"the API server ended a watch: {envelope.message}", EXPIRED)
                    yield event.type, event.object, envelope.metadata.resource_version

    @asynccontextmanager
    async def _request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        timeout: aiohttp.ClientTimeout = _REQUEST_TIMEOUT,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        try:
            headers = {"Authorization": f"Bearer {self._token.read_text().strip()}", "User-Agent": "tulle"}
            if body is not None:
                headers["Content-Type"] = "application/merge-patch+json"
            async with self._session.request(
                method, self._server + path, params=query, data=body, headers=headers, timeout=timeout
            ) as response:
                if response.status >= 300:
                    raise await _refusal(response)
                yield response
        except (aiohttp.ClientError, OSError, msgspec.MsgspecError) as error:
            raise ApiError(f"the API server is unreachable: {str(error) or 'timed out'}") from None


async def _refusal(response: aiohttp.ClientResponse) -> ApiError:
    try:
        reason = msgspec.json.decode(await response.read(), type=_Envelope).message
    except msgspec.MsgspecError:  # a proxy has responded
        reason = response.reason or ""
    seconds = response.headers.get("Retry-After", "")
    retry_after = min(float(seconds), _MAX_RETRY_AFTER) if seconds.isdecimal() else 0.0
    return ApiError(f"the API server responds {response.status}: {reason}", response.status, retry_after)


class Watch(Generic[T]):
    """A copy of all objects of a kind, or of the one with this ``name``. It stays while the server is away.

    ``changed`` is called with the keys of changed objects, and without keys when ``is_current`` becomes true.
    """

    def __init__(
        self, client: Client, path: str, kind: type[T], changed: Callable[[Set[str]], None], name: str = ""
    ) -> None:
        self._client, self._path, self._kind, self._changed = client, path, kind, changed
        self._query = {"fieldSelector": f"metadata.name={name}"} if name else {}
        self._version = ""
        self.objects: dict[str, T] = {}
        self.is_complete = False
        """Whether all objects were listed once."""
        self.is_current = False
        """Whether changes arrive now."""
        self.problem = ""

    @property
    def only(self) -> T | None:
        """The object with the ``name``."""
        return next(iter(self.objects.values()), None)

    async def run(self) -> None:
        pause = FIRST_PAUSE
        while True:
            retry_after = 0.0
            try:
                if not self._version:
                    await self._list()
                await self._follow()
            except ApiError as error:
                retry_after = error.retry_after
                if error.code == EXPIRED:
                    self._version = ""
                elif not self.is_current:  # a broken stream alone is routine
                    if not self.problem:
                        log.warning("%s cannot be read; trying again: %s", self._path, error)
                    self.problem = str(error)
            except Exception as error:  # a watch that ended would leave the policies stale without notice
                log_error(f"{self._path} cannot be followed", error)
                self._version, self.problem = "", f"{self._path} cannot be followed, as the log explains"
            pause = FIRST_PAUSE if self.is_current else min(2 * pause, MAX_PAUSE)
            self.is_current = False
            await asyncio.sleep(max(retry_after, random.uniform(pause / 2, pause)))

    async def _list(self) -> None:
        """Compares page by page, so that the last step, which replaces all objects together, is short."""
        listed: dict[str, T] = {}
        changed, version = set(), ""
        async for page, version in self._client.pages(self._path, self._kind, self._query):  # noqa: B007
            for found in page:
                key = found.key
                if self.objects.get(key) == found:
                    listed[key] = self.objects[key]  # others share it, so the copy would only cost memory
                else:
                    listed[key] = found
                    changed.add(key)
        changed |= self.objects.keys() - listed.keys()
        self.objects, self._version, self.is_complete = listed, version, True
        self._changed(changed)

    async def _follow(self) -> None:
        async for kind, raw, version in self._client.watch(
            self._path, self._query, self._version, self._connected
        ):
            if kind != "BOOKMARK":
                try:
                    found = msgspec.json.decode(raw, type=self._kind)
                except msgspec.MsgspecError as error:
                    raise ApiError(f"an object cannot be read: {error}", EXPIRED) from None
                self._store(found.key, None if kind == "DELETED" else found)
            self._version = version

    def _connected(self) -> None:
        self.is_current, self.problem = True, ""
        self._changed(set())

    def _store(self, key: str, found: T | None) -> None:
        if self.objects.get(key) == found:
            return
        if found is None:
            del self.objects[key]
        else:
            self.objects[key] = found
        self._changed({key})
