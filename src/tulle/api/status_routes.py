"""HTTP routes that only read: status, report, metrics, ps, traffic, trace, the configuration of Traefik."""

import asyncio

import msgspec
from aiohttp import web

from tulle.api import status_tables, weave_net_columns
from tulle.api.daemon import DaemonApi
from tulle.api.problems import find_problems
from tulle.api.report import to_json
from tulle.api.responses import as_json, switch, text
from tulle.api.validation import parse_port
from tulle.errors import UserError
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.networks.container_reference import EXPOSED_HOST

_NOT_READY = "not ready yet: the daemon is still setting up the network; ask again soon"


class StatusRoutes:
    """The request handlers."""

    def __init__(self, daemon: DaemonApi) -> None:
        self._daemon = daemon

    def routes(self) -> list[web.RouteDef]:
        """The routes of ``--status-addr`` and ``--status-group``."""
        return [
            web.get("/status", self.status),
            web.get("/status/{view}", self.view),
            web.get("/report", self.report),
            web.get("/metrics", self.metrics),
            web.get("/ps", self.ps),
            web.get("/traffic", self.traffic),
            web.get("/trace", self.trace),
        ]

    def routes_with_secrets(self) -> list[web.RouteDef]:
        """Further routes of ``--status-addr``, for programs of this host. Labels can contain passwords."""
        return [web.get("/proxy/traefik", self.traefik)]

    async def status(self, request: web.Request) -> web.Response:
        if not self._daemon.ready:
            raise UserError(_NOT_READY, 503)
        report = await self._daemon.report()
        if request.headers.get("Accept") == "application/json":
            return as_json({"problems": find_problems(report)})
        as_weave_net = request.query.get("columns") == weave_net_columns.NAME
        return text((weave_net_columns.summary if as_weave_net else status_tables.status)(report))

    async def view(self, request: web.Request) -> web.Response:
        view = status_tables.TABLES.get(request.match_info["view"])
        if view is None:
            known = ", ".join(status_tables.TABLES)
            raise UserError(f"there is no status of {request.match_info['view']!r}; there are {known}", 404)
        report = await self._daemon.report()
        if request.query.get("columns") == weave_net_columns.NAME:
            return text(weave_net_columns.table(view, report))
        return text(view(report))

    async def report(self, request: web.Request) -> web.Response:
        report = await self._daemon.report()
        template = request.query.get("format")
        if template is None:
            return web.Response(body=to_json(report), content_type="application/json")
        from tulle.api.gotemplate import render

        return text(await asyncio.to_thread(render, template, msgspec.to_builtins(report)))

    async def metrics(self, request: web.Request) -> web.Response:
        from tulle.api.metrics import CONTENT_TYPE, exposition

        body = exposition(await self._daemon.report())
        return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE})

    async def trace(self, request: web.Request) -> web.Response:
        query = request.query
        ends = [query.get(key, "").strip() for key in ("from", "to")]
        if not all(ends):
            raise UserError("name both ends: /trace?from=web&to=db")
        port = parse_port(query["port"]) if "port" in query else None
        return as_json(await self._daemon.tracer.trace(ends[0], ends[1], port, await switch(request, "udp")))

    async def traefik(self, request: web.Request) -> web.Response:
        client = parse_ip_address(request.remote or "")  # none at a unix socket
        is_relayed = any(one in request.headers for one in ("Forwarded", "X-Forwarded-For"))
        if is_relayed or not (client is None or client.is_loopback):
            raise UserError("labels can contain passwords: ask on the host itself, at 127.0.0.1", 403)
        if not self._daemon.ready:
            raise UserError(_NOT_READY, 503)
        return as_json(await self._daemon.traefik_configuration())

    async def ps(self, request: web.Request) -> web.Response:
        report = await self._daemon.report()
        wanted = request.query.getall("container", [])
        idents = {word if word == EXPOSED_HOST else await self._daemon.identify(word) for word in wanted}
        attached = {entry.container: entry for entry in report.containers}
        shared = [
            msgspec.structs.replace(attached[owner], container=one)
            for one, owner in (await self._daemon.sharing()).items()
            if owner in attached
        ]
        found = [entry for entry in (*report.containers, *shared) if not wanted or entry.container in idents]
        if request.headers.get("Accept") == "application/json":
            return as_json(found)
        if request.query.get("columns") == weave_net_columns.NAME:
            shows_host = not wanted or EXPOSED_HOST in idents
            return text(weave_net_columns.ps(found, report.bridge_mac if shows_host else ""))
        return text(status_tables.ps(found))

    async def traffic(self, request: web.Request) -> web.Response:
        return as_json(await self._daemon.traffic.measure(await switch(request, "all")))
