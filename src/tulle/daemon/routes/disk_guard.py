"""Refuses commands while the state cannot be written, before they have changed anything.

Most commands change the memory first, and other hosts hear of that even if the write fails afterwards. So
every route that does not only read is guarded, including features' routes, unless ``UNGUARDED`` lists it.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import cast

from aiohttp import web

from tulle.api.responses import Handler

UNGUARDED = frozenset(
    {
        # A host can be stopped or removed with a broken disk, and runtimes can remove their containers.
        ("POST", "/stop"),
        ("POST", "/reset"),
        ("POST", "/cni"),
        ("POST", "/netavark"),
        # These delay the start of a container, and undo their own changes after a failed write.
        ("POST", "/attach"),
        ("POST", "/ip/{id}"),
        ("POST", "/ip/{id}/{ip}/{length}"),
        ("PUT", "/ip/{id}/{ip}/{length}"),
    }
)


def guarded(routes: Iterable[web.RouteDef], check_disk: Callable[[], Awaitable[None]]) -> list[web.RouteDef]:
    """The same routes, of which the commands first call ``check_disk``, which raises StorageError."""

    def guard(route: web.RouteDef) -> web.RouteDef:
        if route.method in ("GET", "HEAD") or (route.method, route.path) in UNGUARDED:
            return route
        run_command = cast(Handler, route.handler)

        async def checked(request: web.Request) -> web.StreamResponse:
            await check_disk()
            return await run_command(request)

        return web.route(route.method, route.path, checked, **route.kwargs)

    return [guard(route) for route in routes]
