"""The HTTP routes of ``tulle project``."""

import msgspec
from aiohttp import web

from tulle.api.responses import as_json, read_body
from tulle.features.claims.takeover import Takeovers


class ClaimBody(msgspec.Struct, forbid_unknown_fields=True):
    """POST /claims. Without ``services``, this host only accepts the name of the project."""

    project: str
    services: list[str] = []


class ClaimRoutes:
    def __init__(self, takeovers: Takeovers) -> None:
        self._takeovers = takeovers

    def routes(self) -> list[web.RouteDef]:
        return [web.get("/claims", self.list_claims), web.post("/claims", self.claim)]

    async def list_claims(self, request: web.Request) -> web.Response:
        return as_json({"claims": self._takeovers.reports()})

    async def claim(self, request: web.Request) -> web.Response:
        body = await read_body(request, ClaimBody)
        return as_json(await self._takeovers.claim(body.project, body.services))
