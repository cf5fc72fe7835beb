"""The HTTP routes of ``tulle project ls``, ``claim`` and ``release``, which ``commands`` carries out."""

import re

import msgspec
from aiohttp import web

from tulle.api.responses import as_json, read_body
from tulle.errors import UserError
from tulle.features.claims.commands import ProjectCommands
from tulle.resources.port_forms import Port, parse_ports

_PROJECT_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*\Z")
"""The names that Compose accepts. Only the syntax can be checked when a project gets a port, because the
project need not have a container yet."""


class ReleaseBody(msgspec.Struct, forbid_unknown_fields=True):
    """POST /claims/release. Without ``services`` and ``ports``, it is about the name of the project."""

    project: str
    services: list[str] = []
    ports: list[str] = []


class ClaimBody(ReleaseBody, forbid_unknown_fields=True):
    """POST /claims. Without ``services`` and ``ports``, this host only accepts the name of the project."""

    preview: bool = False


class ClaimRoutes:
    def __init__(self, commands: ProjectCommands) -> None:
        self._commands = commands

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get("/claims", self.list_claims),
            web.post("/claims", self.claim),
            web.post("/claims/release", self.release),
        ]

    async def list_claims(self, request: web.Request) -> web.Response:
        return as_json({"claims": self._commands.reports()})

    async def claim(self, request: web.Request) -> web.Response:
        body = await read_body(request, ClaimBody)
        return as_json(await self._commands.claim(body.project, body.services, _ports(body), body.preview))

    async def release(self, request: web.Request) -> web.Response:
        body = await read_body(request, ReleaseBody)
        return as_json(await self._commands.release(body.project, body.services, _ports(body)))


def _ports(body: ReleaseBody) -> list[Port]:
    if body.ports and not _PROJECT_NAME.match(body.project):
        raise UserError(
            f"{body.project[:80]!r} is not the name of a Compose project; see `docker compose ls`"
        )
    return [port for port, _ in parse_ports(",".join(body.ports))] if body.ports else []
