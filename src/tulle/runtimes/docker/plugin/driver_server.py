"""Serves Docker's network and IPAM drivers over HTTP, for the normal and the managed plugin.

A call without a handler gets the same response as from ``responder``, which serves Docker while no daemon
runs: a constant (``FIXED``), or an empty acknowledgement (``ACCEPTED``).
"""

import logging
import socket
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp import web

from tulle.api.http_listener import HttpListener
from tulle.errors import StorageError, UserError
from tulle.runtimes.docker.plugin.network_driver import Driver
from tulle.runtimes.docker.plugin.protocol import plugin_messages
from tulle.runtimes.docker.plugin.protocol.plugin_messages import EndpointReference, Ignored, Response
from tulle.runtimes.docker.plugin.socket.responder import ACCEPTED, FIXED, NOT_READY

log = logging.getLogger(__name__)

Handler = Callable[[Any], Awaitable[Response]]
Call = tuple[type[msgspec.Struct], Handler]
"""The type to which a request's body is decoded (``Ignored`` if it does not matter), and its handler."""

CONTENT_TYPE = "application/vnd.docker.plugins.v1.1+json"
_TEMPORARY = HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.INSUFFICIENT_STORAGE
"""The statuses of errors that a later attempt can avoid. Docker stores a container's error only as text, so
the marker ``NOT_READY`` is appended. ``container_repair`` retries such containers if they have a restart
policy."""

MAX_BODY_SIZE = 1 << 20


class DriverServer:
    def __init__(self, driver: Driver) -> None:
        self._calls = calls(driver)
        self._http: HttpListener | None = None

    async def listen(self, listener: socket.socket) -> None:
        """Serve requests on this socket instead of an earlier one."""
        if self._http is not None:
            await self._http.move_to(listener)
            return
        self._http = HttpListener(make_app(self._calls), listener, "Docker's requests")
        await self._http.start()

    async def close(self) -> None:
        """Stop serving, and finish the requests that have begun."""
        if self._http is not None:
            await self._http.stop()


def calls(driver: Driver) -> Mapping[str, Call]:
    """All calls of Docker with their handlers. Those that need no state get the responder's responses."""
    table = {name: _constant(FIXED.get(name, {})) for name in (*FIXED, *ACCEPTED)}
    table |= {
        "Plugin.Activate": (Ignored, driver.activate),
        "NetworkDriver.GetCapabilities": (Ignored, driver.capabilities),
        "NetworkDriver.AllocateNetwork": (plugin_messages.NetworkAllocation, driver.network_sync.allocate),
        "NetworkDriver.FreeNetwork": (plugin_messages.NetworkRemoval, driver.network_sync.free),
        "NetworkDriver.CreateNetwork": (plugin_messages.NetworkCreation, driver.create_network),
        "NetworkDriver.DeleteNetwork": (plugin_messages.NetworkRemoval, driver.delete_network),
        "NetworkDriver.CreateEndpoint": (plugin_messages.EndpointRequest, driver.create_endpoint),
        "NetworkDriver.DeleteEndpoint": (EndpointReference, driver.delete_endpoint),
        "NetworkDriver.EndpointOperInfo": (EndpointReference, driver.endpoint_info),
        "NetworkDriver.Join": (EndpointReference, driver.join),
        "NetworkDriver.ProgramExternalConnectivity": (EndpointReference, driver.use_as_gateway),
        "NetworkDriver.Leave": (EndpointReference, driver.leave),
        "IpamDriver.RequestPool": (plugin_messages.PoolRequest, driver.ipam.request_pool),
        "IpamDriver.ReleasePool": (plugin_messages.PoolRelease, driver.ipam.ipv6.release_pool),
        "IpamDriver.RequestAddress": (plugin_messages.AddressRequest, driver.ipam.request_address),
        "IpamDriver.ReleaseAddress": (plugin_messages.AddressRelease, driver.ipam.release_address),
    }
    return table


def _constant(response: Response) -> Call:
    async def respond(_request: Ignored) -> Response:
        return response

    return Ignored, respond


def make_app(table: Mapping[str, Call]) -> web.Application:
    app = web.Application(client_max_size=MAX_BODY_SIZE)

    async def serve(request: web.Request) -> web.Response:
        name = request.match_info["call"]
        call = table.get(name)
        if call is None:
            return _json_response({"Err": f"tulle has no call {name[:60]!r}"}, 404)
        request_type, handle = call
        try:
            body = await request.read()
            if not body and request_type is not Ignored:
                return _json_response(_interrupted(name))
            return _json_response(await handle(plugin_messages.decode(body, request_type)))
        except UserError as error:
            log.info("Docker's %s is refused: %s", name, error)
            marker = f" {NOT_READY}" if error.status in _TEMPORARY else ""
            return _json_response({"Err": f"{error}{marker}"}, 400)
        except (StorageError, OSError) as error:  # a full disk, or too few resources
            log.error("Docker's %s failed: %s", name, error)
            marker = f" {NOT_READY}" if isinstance(error, StorageError) else ""
            return _json_response({"Err": f"{error}{marker}"}, 500)
        except Exception:
            log.exception("internal error in Docker's %s", name)
            return _json_response({"Err": "internal error of tulle; its log says more"}, 500)

    app.router.add_post("/{call}", serve)
    return app


def _interrupted(call: str) -> Response:
    """If a daemon dies during a call, Docker repeats it without its body. Respond like the responder."""
    if call not in ACCEPTED:
        raise UserError("tulle was restarted during this request; try again", 503)
    return {}


def _json_response(body: Response, status: int = 200) -> web.Response:
    return web.Response(body=msgspec.json.encode(body), content_type=CONTENT_TYPE, status=status)
