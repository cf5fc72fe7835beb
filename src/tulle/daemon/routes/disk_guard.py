"""Refuses commands while the state cannot be written, before they have changed anything.

Most commands change the state in memory first, and gossip spreads the change even if the write to disk then
fails. So every route except GET and HEAD first checks the disk, including the routes of features.
``UNGUARDED`` lists the exceptions.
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
        # Here the check would delay a container's start. These undo their changes after a failed write.
        ("POST", "/attach"),
        ("POST", "/ip/{id}"),
        ("POST", "/ip/{id}/{ip}/{length}"),
        ("PUT", "/ip/{id}/{ip}/{length}"),
    }
)


def guarded(routes: Iterable[web.RouteDef], check_disk: Callable[[], Awaitable[None]]) -> list[web.RouteDef]:
    """Wrap the routes that change state, so that they first call ``check_disk`` (raises StorageError)."""

    def guard(route: web.RouteDef) -> web.RouteDef:
        if route.method in ("GET", "HEAD") or (route.method, route.path) in UNGUARDED:
            return route
        run_command = cast(Handler, route.handler)

        async def checked(request: web.Request) -> web.StreamResponse:
            await check_disk()
            return await run_command(request)

        return web.route(route.method, route.path, checked, **route.kwargs)

    return [guard(route) for route in routes]
