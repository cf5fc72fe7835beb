"""A client for the Kubernetes API, with the service account of the daemon's pod.

``Client`` sends single requests, and reads lists page by page. After a ``Retry-After`` header, it delays all
requests. It reads the token and the CA for each request, because kubelet rotates them.

``Watch`` keeps a local copy of objects current. It resumes at the last resource version or bookmark. It lists
all objects again after an error, after long silence, and when the server's versions have gone back. The last
case follows a restore of etcd: the server then accepts a watch from a version that it has not reached, and
sends nothing (https://github.com/kubernetes/kubernetes/issues/107457).

tulle does not use the generated client libraries, because they build an object for each field of each pod.
msgspec skips the fields that tulle does not need, and aiohttp is loaded anyway.
"""

import asyncio
import logging
import math
import os
import random
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Mapping, Set
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import msgspec

from tulle.errors import UserError
from tulle.host.concurrency.tasks import log_error
from tulle.resources.kubernetes import KeyValues, Object

log = logging.getLogger(__name__)

ACCOUNT = Path("/run/secrets/kubernetes.io/serviceaccount")
NODES = "/api/v1/nodes"
PAGE_SIZE = 100
"""Objects per page. Pages are small, because the event loop unpacks and decodes each in one step."""
WATCH_SECONDS = 300
"""The server is asked to end each watch after a random time, between this and twice as many seconds."""
FIRST_PAUSE, MAX_PAUSE = 0.25, 8.0
"""The first and the longest pause between attempts, in seconds. The pause doubles after each failure."""
STABLE = 5.0
"""Seconds. A watch that lasts this long is considered to work, and resets the pause to ``FIRST_PAUSE``."""
_MAX_SHORT_WATCHES = 3
"""If more watches in a row end before ``STABLE``, that is reported, even if none ends with an error."""
_MAX_RETRY_AFTER = 60.0  # seconds; a longer ``Retry-After`` is shortened
_THROTTLED_PAUSE = 4 * FIRST_PAUSE  # seconds, after a throttled request without ``Retry-After``
_MAX_RETRIES = 3  # of a throttled request
_KEEPALIVE = 2.0
"""Seconds for which an idle connection is reused. It may die unnoticed, as after an address change."""
_PROBE_INTERVAL, _MAX_PROBES = 5, 3
"""TCP keepalive, in seconds and lost probes. The client sends nothing during a watch, so it would otherwise
not notice that a link flap has removed the connection's NAT entry, or that the API server has lost power.
"""
_REQUEST_TIMEOUT = aiohttp.ClientTimeout(total=60, connect=5)
MAX_SILENCE = 90
"""Seconds. Bookmarks arrive every minute, so a silent watch is probably dead."""
_WATCH_TIMEOUT = aiohttp.ClientTimeout(connect=5, sock_read=MAX_SILENCE)
FORBIDDEN, NOT_FOUND, CONFLICT, EXPIRED, THROTTLED = 403, 404, 409, 410, 429
"""HTTP statuses. ``EXPIRED``: the server no longer has the changes since the requested version."""


class ApiError(UserError):
    """A request has failed. ``code`` is its HTTP status; 0 if there was no valid response."""

    def __init__(self, text: str, code: int = 0) -> None:
        super().__init__(text, 503)
        self.code = code


class WatchError(ApiError):
    """A watch has failed after its response began."""


class _Details(msgspec.Struct, rename="camel"):
    retry_after_seconds: int = 0


class _ListMetadata(msgspec.Struct, rename="camel"):
    resource_version: str = ""
    next_page: str = msgspec.field(name="continue", default="")


class _Envelope(msgspec.Struct):
    """A list, an object or an error, of which only these fields are decoded."""

    metadata: _ListMetadata = msgspec.field(default_factory=_ListMetadata)
    items: list[msgspec.Raw] | None = None
    message: str = ""
    code: int = 0
    details: _Details | None = None


class _Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


class Client:
    """Reads, updates and watches Kubernetes objects over HTTPS. Requests raise ApiError."""

    def __init__(self, server: str, account: Path) -> None:
        self._server, self._account = server, account
        self._authorities = ""  # the content of ca.crt from which ``_context`` was made
        self._context: ssl.SSLContext | bool = True  # True, aiohttp's default, until ca.crt was read
        self._not_before = 0.0  # the event loop's time until which all requests wait
        self.namespace = (account / "namespace").read_text().strip()
        connector = aiohttp.TCPConnector(keepalive_timeout=_KEEPALIVE, socket_factory=_probing_socket)
        self._session = aiohttp.ClientSession(connector=connector)

    @classmethod
    def in_cluster(cls) -> Client:
        """Raises UserError outside of a pod."""
        try:
            host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
            return cls(f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}", ACCOUNT)
        except KeyError, OSError:
            raise UserError(
                "--kubernetes works only in a pod with a service account; install tulle with"
                " `kubectl apply -f tulle.yaml`"
            ) from None

    async def close(self) -> None:
        await self._session.close()

    def own(self, resource: str) -> str:
        """The path of the "secrets" or "configmaps" in the daemon's namespace."""
        return f"/api/v1/namespaces/{self.namespace}/{resource}"

    async def get[T: Object](self, path: str, kind: type[T]) -> T | None:
        """Read one object; None if it does not exist."""
        try:
            async with self._request("GET", path) as response:
                return msgspec.json.decode(await response.read(), type=kind)
        except ApiError as error:
            if error.code != NOT_FOUND:
                raise
            return None

    async def update(self, path: str, data: Mapping[str, str | None], version: str = "") -> bool:
        """Set keys of a Secret or ConfigMap, or remove those whose value is None.

        With a ``version``, this returns False and changes nothing if the object has another version by now.
        """
        patch = {"data": data, "metadata": {"resourceVersion": version} if version else {}}
        try:
            async with self._request("PATCH", path, body=msgspec.json.encode(patch)) as response:
                msgspec.json.decode(await response.read(), type=KeyValues)  # only to validate the response
        except ApiError as error:
            if error.code != CONFLICT:
                raise
            return False
        return True

    async def pages[T: Object](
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
                is_first_page = "continue" not in paging
                if error.code != THROTTLED or is_first_page:
                    raise
                continue  # retry this page: the caller would list from the start, and only add load
            yield items, page.metadata.resource_version
            if not page.metadata.next_page:
                return
            paging["continue"] = page.metadata.next_page

    async def version(self, path: str, query: Mapping[str, str]) -> str:
        """The current resource version of a list."""
        async with self._request("GET", path, {**query, "limit": "1"}) as response:
            return msgspec.json.decode(await response.read(), type=_Envelope).metadata.resource_version

    async def watch(
        self, path: str, query: Mapping[str, str], version: str, connected: Callable[[], None]
    ) -> AsyncIterator[tuple[str, msgspec.Raw, str]]:
        """Yield the type, object and version of each event after ``version``. ``connected`` is called when
        the server has accepted the watch.
        """
        query = {
            **query,
            "watch": "1",
            "allowWatchBookmarks": "true",
            "resourceVersion": version,
            "timeoutSeconds": str(random.randint(WATCH_SECONDS, 2 * WATCH_SECONDS)),
        }
        async with self._request("GET", path, query, timeout=_WATCH_TIMEOUT) as response:
            connected()
            async for line in _lines(response):
                event = msgspec.json.decode(line, type=_Event)
                envelope = msgspec.json.decode(event.object, type=_Envelope)
                if event.type == "ERROR":
                    self._hold_back(envelope.details.retry_after_seconds if envelope.details else 0)
                    raise WatchError(f"the API server ended a watch: {envelope.message}", envelope.code)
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
        """Send a request, and yield its successful response. A throttled request is retried a few times."""
        try:
            for retries_left in reversed(range(1 + _MAX_RETRIES)):
                await asyncio.sleep(self._not_before - asyncio.get_running_loop().time())
                async with self._session.request(
                    method,
                    self._server + path,
                    params=query,
                    data=body,
                    headers=self._headers(has_body=body is not None),
                    timeout=timeout,
                    ssl=self._tls(),
                ) as response:
                    if response.status < 300:
                        yield response
                        return
                    seconds = response.headers.get("Retry-After", "")
                    if seconds.isdecimal():
                        self._hold_back(int(seconds))
                    elif response.status == THROTTLED:
                        self._hold_back(_THROTTLED_PAUSE)
                    if response.status != THROTTLED or not retries_left:
                        raise await _refusal(response)
        except (aiohttp.ClientError, OSError, msgspec.MsgspecError) as error:
            raise ApiError(f"the API server is unreachable: {str(error) or 'timed out'}") from None

    def _hold_back(self, seconds: float) -> None:
        """Delay all requests by ``seconds`` plus some jitter, so that the nodes do not all retry together."""
        delay = min(seconds, _MAX_RETRY_AFTER) * random.uniform(1, 1.25)
        self._not_before = max(self._not_before, asyncio.get_running_loop().time() + delay)

    def _headers(self, has_body: bool) -> dict[str, str]:
        token = (self._account / "token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "User-Agent": "tulle"}
        if has_body:
            headers["Content-Type"] = "application/merge-patch+json"
        return headers

    def _tls(self) -> ssl.SSLContext | bool:
        """The TLS context, which is recreated when ca.crt has changed. Raises OSError."""
        if self._server.startswith("https:"):
            file = self._account / "ca.crt"
            authorities = file.read_text(errors="replace")
            if self._context is True or authorities != self._authorities:
                self._context, self._authorities = _tls_context(file), authorities
        return self._context


def _tls_context(authorities: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=authorities)
    # Python 3.13 sets this flag, which refuses authorities without a key usage, such as MicroK8s' CA
    # (https://github.com/canonical/microk8s/issues/4864).
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _probing_socket(address: aiohttp.AddrInfoType) -> socket.socket:
    sock = socket.socket(*address[:3])
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _PROBE_INTERVAL)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _PROBE_INTERVAL)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _MAX_PROBES)
    return sock


async def _lines(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """The lines of a response, of any length. aiohttp 3.14's own reader would raise ``LineTooLong``."""
    rest = b""
    try:
        async for chunk in response.content.iter_any():
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                yield line
    except TimeoutError:  # ``EXPIRED`` makes the watch list again, without a report
        raise WatchError(f"the API server was silent for {MAX_SILENCE} seconds", EXPIRED) from None


async def _refusal(response: aiohttp.ClientResponse) -> ApiError:
    try:
        reason = msgspec.json.decode(await response.read(), type=_Envelope).message
    except msgspec.MsgspecError:  # a proxy has responded
        reason = response.reason or ""
    return ApiError(f"the API server responds {response.status}: {reason}", response.status)


def _is_older(version: str, other: str) -> bool:
    return version.isdecimal() and other.isdecimal() and int(version) < int(other)


class Watch[T: Object]:
    """A local cache of all objects of a kind, or of the object with this ``name``, like client-go's informer.

    The cache keeps its objects while the server is unreachable. ``changed`` is called with the keys of
    changed objects, and without keys when ``is_current`` becomes true.

    ``run`` repeats one attempt: list all objects unless there is a ``_version`` to resume from, then follow
    one watch until it ends. Clearing ``_version`` therefore makes the next attempt list again. A watch that
    ends before ``STABLE`` is *short*, and doubles the pause before the next attempt.
    """

    def __init__(
        self, client: Client, path: str, kind: type[T], changed: Callable[[Set[str]], None], name: str = ""
    ) -> None:
        self._client, self._path, self._kind, self._changed = client, path, kind, changed
        self._query = {"fieldSelector": f"metadata.name={name}"} if name else {}
        self._version = ""
        self.objects: dict[str, T] = {}
        self.is_complete = False  # whether all objects were listed once
        self.is_current = False  # whether changes arrive now
        self.on_restore: Callable[[], None] = lambda: None
        """Called when the server has lost changes in a restore of etcd, which other watches may miss."""
        self._failure = ""  # why the last attempt has failed; logged only when it was "" before
        self._short_watches = 0
        """The number of short watches in a row, without attempts that failed before their watch began."""
        self._connected_at = math.inf  # when the running watch began
        self._interruption: asyncio.Timeout | None = None
        """Ends the running watch when ``list_again`` makes it expire."""

    @property
    def problem(self) -> str:
        """Why changes do not arrive, or "".

        A failure is normally over as soon as the next watch begins. After two short watches in a row, that
        watch must become stable first.
        """
        is_flapping = self._short_watches >= 2
        is_recovered = self.is_current and (not is_flapping or self._is_stable())
        return "" if is_recovered else self._failure

    def list_again(self) -> None:
        """List all objects again, because they are stale although the watch may not have failed."""
        self._version = ""
        if self._interruption is not None and not self._interruption.expired():
            self._interruption.reschedule(0)

    @property
    def only(self) -> T | None:
        """For a watch with a ``name``: its single object; None if that is missing or not listed yet."""
        return next(iter(self.objects.values()), None)

    async def run(self) -> None:
        """Keep the cache current, until this is cancelled."""
        pause = FIRST_PAUSE
        while True:
            failure = await self._attempt()
            was_stable = self._is_stable()
            # ``is_current`` still tells whether the server has accepted this attempt's watch.
            self._record_attempt(failure, had_connected=self.is_current, was_stable=was_stable)
            self.is_current, self._connected_at = False, math.inf
            pause = FIRST_PAUSE if was_stable else min(2 * pause, MAX_PAUSE)
            await asyncio.sleep(random.uniform(pause / 2, pause))

    def _record_attempt(self, failure: str, had_connected: bool, was_stable: bool) -> None:
        """Update what ``problem`` reports after an attempt, and log the first failure of a series."""
        if was_stable:
            self._short_watches, self._failure = 0, ""
        elif had_connected:
            self._short_watches += 1
        if had_connected and self._short_watches > _MAX_SHORT_WATCHES:
            failure = failure or "the API server ends each watch immediately"
        if failure and not self._failure:
            log.warning("%s cannot be read; trying again: %s", self._path, failure)
        if failure or had_connected:  # only a watch that has begun clears an earlier failure
            self._failure = failure

    async def _attempt(self) -> str:
        """List if necessary, and follow one watch. Returns its failure; "" for a routine end."""
        try:
            if self._version:
                await self._forget_version_if_restored()
            if not self._version:
                await self._list()
            await self._follow_until_interrupted()
        except WatchError as error:  # events may be lost, unless the server has only throttled the watch
            if error.code != THROTTLED:
                self._version = ""
            return "" if error.code == EXPIRED else str(error)
        except ApiError as error:  # a request was refused, or its connection has failed
            if error.code == EXPIRED:
                self._version = ""
            return "" if self.is_current else str(error)  # it is routine that a running watch breaks
        except Exception as error:  # if ``run`` ended, the policies would become stale without notice
            log_error(f"{self._path} cannot be followed", error)
            self._version = ""
            return f"{self._path} cannot be followed, as the log explains"
        finally:
            self._interruption = None
        return ""

    async def _follow_until_interrupted(self) -> None:
        """Follow one watch until it ends, or until ``list_again`` interrupts it."""
        try:
            async with asyncio.timeout(None) as self._interruption:  # no deadline until ``list_again``
                await self._follow()
        except TimeoutError:
            self._version = ""  # ``list_again`` has cleared it too, but a later event may have set it

    def _is_stable(self) -> bool:
        return asyncio.get_running_loop().time() - self._connected_at >= STABLE

    async def _forget_version_if_restored(self) -> None:
        if _is_older(await self._client.version(self._path, self._query), self._version):
            log.warning("the API server has lost changes, as after a restore of etcd; listing again")
            self._version = ""
            self.on_restore()

    async def _list(self) -> None:
        """Replace the cached objects by a new list. Each page is compared with the cache when it arrives, so
        that the final replacement blocks the event loop only briefly.
        """
        listed: dict[str, T] = {}
        changed, version = set(), ""
        async for page, version in self._client.pages(self._path, self._kind, self._query):  # noqa: B007
            for found in page:
                key = found.key
                if self.objects.get(key) == found:
                    listed[key] = self.objects[key]  # other code refers to it, so a copy would waste memory
                else:
                    listed[key] = found
                    changed.add(key)
        changed |= self.objects.keys() - listed.keys()
        self.objects, self._version, self.is_complete = listed, version, True
        self._changed(changed)

    async def _follow(self) -> None:
        async for event_type, raw, version in self._client.watch(
            self._path, self._query, self._version, self._connected
        ):
            if event_type != "BOOKMARK":  # a bookmark only advances the version
                try:
                    found = msgspec.json.decode(raw, type=self._kind)
                except msgspec.MsgspecError as error:
                    raise WatchError(f"an object cannot be read: {error}") from None
                self._store(found.key, None if event_type == "DELETED" else found)
            self._version = version

    def _connected(self) -> None:
        self.is_current, self._connected_at = True, asyncio.get_running_loop().time()
        self._changed(set())

    def _store(self, key: str, found: T | None) -> None:
        if self.objects.get(key) == found:
            return
        if found is None:
            del self.objects[key]
        else:
            self.objects[key] = found
        self._changed({key})
