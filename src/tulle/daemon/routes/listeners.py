"""Decides which routes each listener of the HTTP API serves.

- The daemon's unix socket serves the *control API*, which is all routes.
- ``--http-addr`` serves the control API too, without authentication.
- ``--status-addr`` and the socket of ``--status-group`` serve only the routes that read.
- ``--metrics-addr`` serves only the metrics.
"""

from functools import partial
from typing import cast

from aiohttp import web
from aiohttp.typedefs import Handler

from tulle.api.listen import UnixAddress
from tulle.api.server import ApiServer
from tulle.config.options import LaunchOptions
from tulle.daemon.daemon import Daemon
from tulle.daemon.routes.addresses import AddressRoutes
from tulle.daemon.routes.containers import ContainerRoutes
from tulle.daemon.routes.disk_guard import guarded
from tulle.daemon.routes.names import NameRoutes
from tulle.daemon.routes.networks import NetworkRoutes
from tulle.daemon.routes.peers import PeerRoutes
from tulle.daemon.routes.status import StatusRoutes
from tulle.errors import UserError
from tulle.mesh.peer_addresses import parse_ip_address


def api_server(daemon: Daemon, options: LaunchOptions) -> ApiServer:
    routes = _with_refusals(control_routes(daemon), daemon)
    control = guarded(routes, daemon.check_disk)  # refuses changes while the state cannot be written
    return ApiServer(
        [
            (UnixAddress(options.socket), control),
            (options.http_addr, control),
            (options.status_addr, status_routes(daemon, with_secrets=True)),
            (options.metrics_addr, metrics_routes(daemon)),
            (options.group_status_address, status_routes(daemon)),
        ]
    )


def _with_refusals(routes: list[web.RouteDef], daemon: Daemon) -> list[web.RouteDef]:
    """Replace the handlers of the requests that a feature has declared inapplicable on this host."""
    reasons = {
        request: reason for feature in daemon.features for request, reason in feature.refusals().items()
    }

    async def refuse(reason: str, _request: web.Request) -> web.Response:
        raise UserError(reason, 409)

    return [
        web.route(route.method, route.path, partial(refuse, reason))
        if (reason := reasons.get(f"{route.method} {route.path}"))
        else route
        for route in routes
    ]


def control_routes(daemon: Daemon) -> list[web.RouteDef]:
    return [
        *_reading_routes(daemon, with_secrets=True),
        *AddressRoutes(daemon).routes(),
        *NameRoutes(daemon).routes(),
        *PeerRoutes(daemon).routes(),
        *ContainerRoutes(daemon).routes(),
        *NetworkRoutes(daemon).routes(),
        *(route for feature in daemon.features for route in feature.routes()),
    ]


def status_routes(daemon: Daemon, with_secrets: bool = False) -> list[web.RouteDef]:
    """The routes for clients without credentials: they change nothing and send no packets.

    ``with_secrets`` adds the routes of Traefik's HTTP provider. They serve configuration from container
    labels, which can contain passwords. Their handler refuses remote clients, but trusts every client of a
    unix socket, so the socket of ``--status-group`` must not have them.
    """
    return [*_reading_routes(daemon, with_secrets), web.get("/trace", _refuse_trace)]


async def _refuse_trace(_request: web.Request) -> web.Response:
    """Respond with 403: a trace would let any client scan containers' ports, past their network policy."""
    raise UserError(
        "a trace sends packets, and this address is read-only; run `tulle trace` or `tulle map` as root", 403
    )


def _reading_routes(daemon: Daemon, with_secrets: bool) -> list[web.RouteDef]:
    of_features = [route for feature in daemon.features for route in feature.status_routes(with_secrets)]
    return [*StatusRoutes(daemon).routes(), *of_features]


def metrics_routes(daemon: Daemon) -> list[web.RouteDef]:
    """The routes of ``--metrics-addr``. Each feature may refuse a client by its IP address."""

    async def admit(handler: Handler, request: web.Request) -> web.StreamResponse:
        client = parse_ip_address(request.remote or "")  # None for a client of a unix socket
        for feature in daemon.features:
            if client is not None and (reason := feature.refuses_metrics(client)):
                raise UserError(reason, 403)
        return await handler(request)

    routes = StatusRoutes(daemon).metrics_routes()
    return [web.get(route.path, partial(admit, cast(Handler, route.handler))) for route in routes]
