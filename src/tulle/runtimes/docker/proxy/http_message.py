"""Parses the heads of HTTP requests and responses for the Docker API proxy.

Only the head of a request is parsed before the proxy decides what to do. ``Connection: close`` is added to
each request, so a connection carries only one, and everything after its head can be copied without parsing.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from urllib.parse import parse_qs

import h11
import msgspec

from tulle.errors import UserError
from tulle.host.sockets.streams import Stream

MAX_HEAD_SIZE = 1 << 16
MAX_BODY_SIZE = 1 << 23
"""The limit in bytes for a body that the proxy parses. Bodies that it only copies have no limit."""

Headers = Sequence[tuple[bytes, bytes]]


class Malformed(UserError):
    """A message is invalid or too long; ``status`` is the HTTP status to send to the client."""


@dataclass(slots=True)
class Request:
    """A request whose head was read from a client. ``begun`` is the part of the body that was read with
    it."""

    method: str
    target: str
    headers: Headers
    version: bytes
    begun: bytes
    parser: h11.Connection = field(repr=False)

    @property
    def path(self) -> str:
        """The target without its query."""
        return self.target.partition("?")[0]

    def parameter(self, name: str) -> str:
        """The first value of a query parameter; empty if there is none."""
        return parse_qs(self.target.partition("?")[2]).get(name, [""])[0]

    def head(self) -> bytes:
        """The head for the engine: unchanged except for ``Connection: close``."""
        kept = [(name, value) for name, value in self.headers if name.lower() != b"connection"]
        upgrade = any(name.lower() == b"upgrade" for name, _ in self.headers)
        kept.append((b"Connection", b"Upgrade, close" if upgrade else b"close"))
        return _head(f"{self.method} {self.target} HTTP/".encode("latin-1") + self.version, kept)

    def with_body(self, body: bytes) -> bytes:
        """The complete request for the engine, with this body in place of the client's."""
        framing = (b"content-length", b"transfer-encoding", b"expect")
        kept = [(name, value) for name, value in self.headers if name.lower() not in framing]
        kept.append((b"Content-Length", str(len(body)).encode()))
        return replace(self, headers=kept).head() + body

    async def read_body(self, client: Stream) -> bytes:
        """Read the body from the stream. Raises Malformed."""
        if self.parser.they_are_waiting_for_100_continue:
            await client.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        return await _body(self.parser, client, "request")


class Response(msgspec.Struct, frozen=True):
    status: int
    headers: Headers
    body: bytes
    reason: bytes = b""

    def encode(self) -> bytes:
        """The encoded response, with ``Connection: close``."""
        framing = (b"connection", b"content-length", b"transfer-encoding")
        kept = [(name, value) for name, value in self.headers if name.lower() not in framing]
        if self.status >= 200 and self.status not in (204, 304):
            kept.append((b"Content-Length", str(len(self.body)).encode()))
        kept.append((b"Connection", b"close"))
        return _head(b"HTTP/1.1 %d %b" % (self.status, self.reason), kept) + self.body


async def read_request(client: Stream) -> Request | None:
    """The next request of a client; None when there is none. Raises Malformed."""
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_SIZE)
    event = await _next(parser, client, "request")
    if not isinstance(event, h11.Request):
        return None
    return Request(
        method=event.method.decode("latin-1"),
        target=event.target.decode("latin-1"),
        headers=event.headers.raw_items(),
        version=event.http_version,
        begun=parser.trailing_data[0],
        parser=parser,
    )


async def read_response(engine: Stream, method: str) -> Response:
    """The engine's response to a request. Raises Malformed."""
    parser = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEAD_SIZE)
    # H11 parses a response only after a request, whose method decides whether a body follows.
    parser.send(h11.Request(method=method, target="/", headers=[("Host", "docker"), ("Connection", "close")]))
    parser.send(h11.EndOfMessage())
    while True:
        event = await _next(parser, engine, "answer")
        if isinstance(event, h11.Response):
            body = await _body(parser, engine, "answer")
            return Response(event.status_code, event.headers.raw_items(), body, event.reason)
        if not isinstance(event, h11.InformationalResponse) or event.status_code == 101:
            raise Malformed("Docker ended the connection without an answer", 502)


def refusal(status: int, message: str) -> Response:
    """An error in the format of the engine, which clients show in the same way."""
    body = json.dumps({"message": message}).encode() + b"\n"
    reason = {400: b"Bad Request", 409: b"Conflict", 413: b"Request Entity Too Large", 502: b"Bad Gateway"}
    return Response(
        status, [(b"Content-Type", b"application/json")], body, reason.get(status, b"Internal Server Error")
    )


async def _body(parser: h11.Connection, stream: Stream, what: str) -> bytes:
    parts: list[bytes] = []
    size = 0
    while isinstance(event := await _next(parser, stream, what), h11.Data):
        parts.append(bytes(event.data))
        size += len(event.data)
        if size > MAX_BODY_SIZE:
            raise Malformed(f"this {what} is longer than {MAX_BODY_SIZE} bytes", 413)
    if not isinstance(event, h11.EndOfMessage):
        raise Malformed(f"the {what} ended too early", 400 if what == "request" else 502)
    return b"".join(parts)


async def _next(parser: h11.Connection, stream: Stream, what: str) -> object:
    """Read the parser's next event. ``what`` is "request" or "answer", for error messages."""
    try:
        while (event := parser.next_event()) is h11.NEED_DATA:
            parser.receive_data(await stream.receive())
    except h11.RemoteProtocolError as error:
        status = error.error_status_hint if what == "request" else 502
        raise Malformed(f"this {what} is not valid HTTP: {error}", status) from None
    return event


def _head(first: bytes, headers: Headers) -> bytes:
    return b"\r\n".join([first, *(name + b": " + value for name, value in headers), b"", b""])
