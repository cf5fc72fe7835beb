"""The HTTP routes of ``tulle drain``: they list the drained hosts, and begin or end a drain."""

import msgspec
from aiohttp import web

from tulle.api.responses import as_json, read_body
from tulle.features.drain.drains import Drains


class DrainBody(msgspec.Struct, forbid_unknown_fields=True):
    """POST /drains. Without ``host``, it is about this host."""

    host: str = ""
    undo: bool = False
    for_shutdown: bool = False


class DrainRoutes:
    def __init__(self, drains: Drains) -> None:
        self._drains = drains

    def routes(self) -> list[web.RouteDef]:
        return [web.get("/drains", self.list_drains), web.post("/drains", self.change)]

    async def list_drains(self, request: web.Request) -> web.Response:
        return as_json({"drains": self._drains.reports()})

    async def change(self, request: web.Request) -> web.Response:
        body = await read_body(request, DrainBody)
        if body.undo:
            return as_json(await self._drains.undo(body.host))
        return as_json(await self._drains.drain(body.host, body.for_shutdown))
