"""Serves the page of ``tulle map`` to a browser on this machine, as a reverse proxy for the daemon.

It runs in the command's process, and so reaches the daemon with the rights of the user who runs the command.
Browsers cannot use the daemon's unix socket, so the proxy listens on a local TCP port. All users of this
machine can connect to that, so the page's URL contains a secret.
"""

import secrets
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import aiohttp
from aiohttp import web

from tulle.features.map.page import HEADERS, INDEX, page_files

_PAGES = {"map", "map/data", "trace", *(f"map/{name}" for name in page_files())}
_FORWARDED_HEADERS = ("Content-Type", "Content-Encoding", *HEADERS)
_WRONG_LINK = (
    "This link is incomplete or has expired. Open the whole link that `tulle map` printed in its terminal;"
    " each run prints a new one.\n"
)
_NO_DAEMON = "the daemon is not running; run `tulle status` on its host to see how to start it"


@asynccontextmanager
async def serve_page(path: str) -> AsyncGenerator[tuple[str, str]]:
    """Serve the page of the daemon at this unix socket. Yields the secret URL, and a single-use URL for it.

    Open the browser with the single-use URL, because all users can see the browser's command line.
    """
    bridge = _ReverseProxy(path)
    runner = web.AppRunner(bridge.app(), access_log=None, shutdown_timeout=0.5, handler_cancellation=True)
    await runner.setup()
    try:
        listener = socket.create_server(("127.0.0.1", 0))
        await web.SockSite(runner, listener).start()
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        yield f"{address}/{bridge.secret}/map", f"{address}/{bridge.ticket}"
    finally:
        await runner.cleanup()  # closes the listener, too


class _ReverseProxy:
    """Forwards requests for /SECRET/PAGE to the daemon. /TICKET redirects to the map, but only once."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.secret, self.ticket = secrets.token_urlsafe(16), secrets.token_urlsafe(16)

    def app(self) -> web.Application:
        app = web.Application()
        app.router.add_get("/{ticket:[^/]*}", self._enter)
        app.router.add_get("/{secret}/{page:.*}", self._forward)
        return app

    async def _enter(self, request: web.Request) -> web.Response:
        _check(request.match_info["ticket"], self.ticket)
        self.ticket = secrets.token_urlsafe(16)  # invalidates the used ticket
        return web.Response(status=302, headers={"Location": f"/{self.secret}/map"})

    async def _forward(self, request: web.Request) -> web.Response:
        _check(request.match_info["secret"], self.secret)
        page = request.match_info["page"]
        if page not in _PAGES:
            raise web.HTTPNotFound(text=_WRONG_LINK)
        headers = {"Accept-Encoding": request.headers.get("Accept-Encoding", "identity")}
        connector = aiohttp.UnixConnector(self._path)
        try:
            async with (
                aiohttp.ClientSession(connector=connector, auto_decompress=False) as session,
                session.get(f"http://tulle/{page}", params=request.query, headers=headers) as response,
            ):
                kept = {
                    name: response.headers[name] for name in _FORWARDED_HEADERS if name in response.headers
                }
                return web.Response(body=await response.read(), status=response.status, headers=kept)
        except aiohttp.ClientError:
            return _without_daemon(page)


def _without_daemon(page: str) -> web.Response:
    """The response while the daemon is down. The page's files are served from here, so that the page loads,
    and shows the cluster as soon as the daemon is back.
    """
    file = page_files().get(INDEX if page == "map" else page.removeprefix("map/"))
    if file is None:
        return web.Response(text=_NO_DAEMON, status=502)
    text, content_type = file
    return web.Response(text=text, content_type=content_type, headers=HEADERS)


def _check(given: str, secret: str) -> None:
    if not secrets.compare_digest(given.encode(errors="surrogateescape"), secret.encode()):
        raise web.HTTPNotFound(text=_WRONG_LINK)
