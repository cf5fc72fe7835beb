"""What the users of a host learn about labels at ``--status-addr``."""

from collections.abc import Sequence
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from tulle.errors import UserError
from tulle.features.traefik import routes
from tulle.resources.traefik import Labelled
from tulle.resources.traefik_constraints import selects

pytestmark = pytest.mark.gate

USERS = "traefik.http.middlewares.login.basicauth.users"
ADMIN = Labelled("admin", "10.32.0.2", {USERS: "ada:hash"}, other_labels={"backup.token": "secret"})
ROOT, ORDINARY_USER = 0, 54321


async def configuration(constraints: Sequence[str]) -> dict[str, object]:
    return {"basicAuth": {"users": ["ada:hash"]}} if selects(constraints, ADMIN) else {}


async def status_for(user: int, expression: str, monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setattr(routes, "owner_of", lambda *_: user)
    handler = routes.TraefikRoutes(SimpleNamespace(configuration=configuration), SimpleNamespace(ready=True))

    async def respond(request: web.Request) -> web.Response:
        try:
            return await handler.traefik(request)
        except UserError as error:
            return web.Response(status=error.status)

    app = web.Application()
    app.router.add_get("/", respond)
    async with TestClient(TestServer(app)) as client:
        return (await client.get("/", params={"constraints": expression})).status


@pytest.mark.parametrize(("label", "beginning"), [(USERS, "ada:h"), ("backup.token", "s")])
async def test_constraints_tell_an_ordinary_user_nothing_about_a_label(
    label: str, beginning: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for guess in (beginning, "wrong"):
        expression = f"LabelRegex(`{label}`, `^{guess}`)"
        assert await status_for(ORDINARY_USER, expression, monkeypatch) == 403
        assert await status_for(ROOT, expression, monkeypatch) == 200
