"""Serves HTTP with timeouts and a limit on clients.

Slow or idle clients must not exhaust the daemon's file descriptors, so reading a request has a timeout, and
so has an idle connection. Handlers have no timeout, because a request may wait for an address. A handler is
cancelled when its client disconnects.
"""

import asyncio
import logging
import socket
from collections.abc import Callable

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError, LineTooLong

from tulle.api.responses import Handler, error_response, one_line
from tulle.api.sockets import accept_connections
from tulle.api.unix_http import MAX_URL, URL_TOO_LONG
from tulle.host.concurrency.tasks import Tasks
from tulle.host.sockets.client_limit import ClientLimit

log = logging.getLogger(__name__)

REQUEST_TIMEOUT = 10.0
"""Seconds in which a client must send the headers of its first request, and the body of each request."""

IDLE_TIMEOUT = 75.0
"""Seconds after which a connection is closed if the client sends no request, or does not read the
response."""

LINGER_TIMEOUT = 1.0
"""Seconds for which the rest of a rejected body is read, so that the client can read the response."""

STALL = 1.0
"""Seconds. If a timeout fires later than this, the daemon itself was stalled, and the client's request may be
waiting unread. The client then gets more time.
"""

MAX_CLIENTS = 512


class HttpListener:
    """Serves an application on one listening socket."""

    def __init__(
        self, app: web.Application, listener: socket.socket, clients: str, grace: float = 60.0
    ) -> None:
        """``clients`` describes the clients in log messages, such as "clients of 127.0.0.1:6784".

        ``grace``: the seconds that requests in progress get to finish when the listener stops.
        """
        app.middlewares.insert(0, self._read_body)
        self._runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=grace)
        self._listener = listener
        self._clients = clients
        self._limit = ClientLimit(MAX_CLIENTS)
        self._connections: dict[object, _Connection] = {}
        """The open connections, keyed by aiohttp's protocol object, which ``request.protocol`` gives."""
        self._tasks = Tasks()
        self._accepting: asyncio.Task[None] | None = None

    async def start(self) -> None:
        await self._runner.setup()
        self._accepting = self._tasks.spawn(accept_connections(self._listener, self._handle, self._clients))

    async def move_to(self, listener: socket.socket) -> None:
        """Accept clients on another socket. Existing connections stay."""
        if self._accepting is not None:
            self._accepting.cancel()
            await asyncio.gather(self._accepting, return_exceptions=True)
        self._listener.close()
        self._listener = listener
        self._accepting = self._tasks.spawn(accept_connections(listener, self._handle, self._clients))

    async def stop(self) -> None:
        """Stop accepting clients, and close all connections."""
        await self._tasks.stop()
        self._listener.close()
        await self._runner.cleanup()

    def _handle(self, connection: socket.socket) -> None:
        self._tasks.spawn(self._serve(connection))

    async def _serve(self, connection: socket.socket) -> None:
        server = self._runner.server
        assert server is not None
        loop = asyncio.get_running_loop()
        requests = _RequestHandler(
            server,
            loop=loop,
            access_log=None,  # type: ignore[arg-type]  # aiohttp documents None
            lingering_time=LINGER_TIMEOUT,
            max_line_size=MAX_URL,
            logger=_logger(),
        )
        try:
            await loop.connect_accepted_socket(
                lambda: _Connection(requests, self._limit, self._connections), connection
            )
        except OSError as error:
            log.debug("a client disconnected: %s", error)
            connection.close()

    @web.middleware
    async def _read_body(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Read the complete body with a timeout, and then call the handler without a timeout."""
        connection = self._connections.get(request.protocol)
        if connection is not None:
            connection.begin_request()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                await request.read()
        except TimeoutError:
            return _closing(error_response("the body of the request did not come in time", 408))
        except web.HTTPRequestEntityTooLarge as error:
            return _closing(error_response(error.reason, error.status))
        except (web.RequestPayloadError, HttpProcessingError) as error:
            return _closing(error_response(f"the body of the request cannot be read: {error}", 400))
        else:
            return await handler(request)
        finally:
            if connection is not None:
                connection.end_request()


class _RequestHandler(web.RequestHandler):
    """aiohttp's protocol for one connection, changed to respond to a malformed request with one line."""

    __slots__ = ()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Shorten aiohttp's message, which has a further line that marks the error's position with ``^``."""
        if isinstance(exc, LineTooLong):
            is_url = exc.args[1] == MAX_URL  # ``args[1]`` is the exceeded limit
            message = URL_TOO_LONG if is_url else f"a header is too long (limit {exc.args[1]} bytes)"
        text = None if message is None else one_line(message.rstrip("^ \n")) + "\n"
        return super().handle_error(request, status, exc, text)


class _Connection(asyncio.Protocol):
    """Wraps aiohttp's protocol (``inner``) to add timeouts and the limit on clients.

    A timer runs whenever no request is being handled, and aborts the connection when it expires.
    """

    def __init__(
        self, inner: asyncio.Protocol, limit: ClientLimit, connections: dict[object, _Connection]
    ) -> None:
        self._inner = inner
        self._limit = limit
        self._connections = connections
        self._abort: Callable[[], None] = lambda: None
        self._timer: asyncio.TimerHandle | None = None

        self.data_received = inner.data_received  # type: ignore[method-assign]
        self.eof_received = inner.eof_received  # type: ignore[method-assign]
        self.pause_writing = inner.pause_writing  # type: ignore[method-assign]
        self.resume_writing = inner.resume_writing  # type: ignore[method-assign]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._abort = transport.abort
        self._inner.connection_made(transport)
        self._connections[self._inner] = self
        if self._limit.enter(self, transport.get_extra_info("socket").fileno(), transport.abort):
            self._start_timer(REQUEST_TIMEOUT)
        else:
            transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        self._limit.leave(self)
        self._connections.pop(self._inner, None)
        self._inner.connection_lost(exc)

    def begin_request(self) -> None:
        """A request's headers have arrived, so the connection is no longer idle."""
        self._stop_timer()
        self._limit.busy(self)

    def end_request(self) -> None:
        """The request has been handled, so the connection is idle again."""
        self._limit.idle(self)
        if self._inner in self._connections:
            self._start_timer(IDLE_TIMEOUT)

    def _start_timer(self, seconds: float) -> None:
        self._stop_timer()
        self._timer = asyncio.get_running_loop().call_later(seconds, self._time_out)

    def _time_out(self) -> None:
        assert self._timer is not None
        if asyncio.get_running_loop().time() - self._timer.when() > STALL:
            self._start_timer(REQUEST_TIMEOUT)
        else:
            self._abort()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _closing(response: web.Response) -> web.Response:
    """Make the connection close after this response."""
    response.force_close()
    return response


def _logger() -> logging.Logger:
    """The logger for aiohttp. It drops errors that clients cause, because the response reports them."""
    logger = logging.getLogger("tulle.http")
    logger.addFilter(_is_server_error)  # only the first call adds it
    return logger


def _is_server_error(record: logging.LogRecord) -> bool:
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, HttpProcessingError | web.RequestPayloadError | ConnectionError)
