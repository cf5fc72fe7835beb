"""Lets Docker connect a container that is already connected by `tulle container attach`.

Docker rejects a new interface if the container has a route to its subnet (``checkRouteConflict`` in moby 28's
libnetwork/osl/interface_linux.go). So the routes of attached interfaces are removed until Docker has added
its own. Docker also ignores attached interfaces when it chooses a name (``generateIfaceName``), so the driver
gives Docker another name prefix.

As in Docker, a *sandbox* is a container's network namespace. The parameter ``sandbox`` is its file's path.
"""

import logging
import os
import re
import socket
from collections.abc import Callable, Collection
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import Any

import msgspec

from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.concurrency.waiting import wait_until
from tulle.host.containers import sandbox_files
from tulle.host.containers.namespace import enter, identity_here
from tulle.host.containers.veth import OWN_ADDRESSES
from tulle.host.netlink import requests as netlink
from tulle.host.netlink import sysctl
from tulle.host.netlink.interfaces import has_ipv6
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Route

ROUTES_TIMEOUT, PAUSE = 15.0, 0.02
"""Seconds to wait until Docker has added its routes, and between two checks."""

log = logging.getLogger(__name__)


class Sandbox(msgspec.Struct, frozen=True):
    """The network namespace of a container that Docker starts."""

    namespace: str  # its unique id; empty if it cannot be entered
    default_gateways: frozenset[str] = frozenset()  # of its default routes; "" for a route without a gateway
    destinations: frozenset[IPv4Network | IPv6Network] = frozenset()  # of its other routes


class RemovedRoutes(msgspec.Struct, frozen=True):
    """Routes that were removed from a container. ``sandbox`` is the file of its network namespace."""

    sandbox: str
    routes: tuple[Any, ...]  # each is a ``Route``

    async def restore(self) -> None:
        """Wait until Docker has added its routes, and then add the removed routes again, behind Docker's.

        The wait also ends if the container has exited, or after ``ROUTES_TIMEOUT``.
        """
        await wait_until(
            lambda: _inside(self.sandbox, self._is_replaced, otherwise=True), ROUTES_TIMEOUT, PAUSE
        )
        requests = [netlink.append_route(route) for route in self.routes]
        await _inside(self.sandbox, lambda rtnl: rtnl.send(requests), otherwise=None)

    def _is_replaced(self, rtnl: Rtnl) -> bool:
        """Whether the destination of each removed route has a route again, which Docker has added."""
        destinations = [route.network for route in _link_routes(rtnl)]
        return all(route.network in destinations for route in self.routes)


async def look(sandbox: str) -> Sandbox:
    """Inspect the namespace with this file."""

    def work(rtnl: Rtnl) -> Sandbox:
        routes = rtnl.dump(netlink.list_routes(netlink.MAIN_TABLE))
        gateways = frozenset(route.gateway for route in routes if route.is_default)
        destinations = frozenset(route.network for route in routes if not route.is_default)
        return Sandbox(identity_here(), gateways, destinations)

    return await _inside(sandbox, work, otherwise=Sandbox(""))


async def has_link(sandbox: str, name: str) -> bool:
    """Whether a link in the namespace with this file has this name or altname."""
    return await _inside(sandbox, lambda rtnl: rtnl.get(netlink.get_link(name)) is not None, otherwise=False)


async def remove_conflicting_routes(
    sandbox: str, prefix: str, own: Collection[str], destinations: Collection[IPv4Network | IPv6Network]
) -> RemovedRoutes | None:
    """Remove the routes of attached interfaces to ``destinations``.

    Attached interfaces are called ``prefix`` plus a number. ``own``: the MAC addresses of the container's
    interfaces that belong to Docker. Returns None if no interface is attached.
    """

    def work(rtnl: Rtnl) -> RemovedRoutes | None:
        name = re.compile(re.escape(prefix) + r"[0-9]+")
        links = [link for link in rtnl.dump(netlink.list_links()) if name.fullmatch(link.name)]
        attached = frozenset(link.index for link in links if link.mac not in own)
        if not attached:
            return None
        routes = [
            route
            for route in _link_routes(rtnl)
            if route.link in attached and any(route.network.overlaps(subnet) for subnet in destinations)
        ]
        # The container gets several interfaces. Each must answer ARP only for its own addresses.
        sysctl.write(OWN_ADDRESSES)
        rtnl.send([netlink.delete_route(route) for route in routes])
        return RemovedRoutes(sandbox, tuple(routes))

    return await _inside(sandbox, work, otherwise=None)


async def _inside[Result](sandbox: str, work: Callable[[Rtnl], Result], otherwise: Result) -> Result:
    """Run ``work`` in a container; returns ``otherwise`` if the container does not run."""

    def enter_and_work() -> Result:
        descriptor = os.open(sandbox_files.mounted(Path(sandbox)), os.O_RDONLY | os.O_CLOEXEC)
        try:
            enter(descriptor)  # the thread ends with the work, so it need not leave
        finally:
            os.close(descriptor)
        with Rtnl() as rtnl:
            return work(rtnl)

    try:
        return await run_in_new_thread(enter_and_work)
    except OSError as error:
        log.debug("%s cannot be changed: %s", sandbox, error)
        return otherwise


def _link_routes(rtnl: Rtnl) -> list[Route]:
    """The routes to directly connected networks. IPv6 routes have no scope."""
    routes = rtnl.dump(netlink.list_routes(netlink.MAIN_TABLE))
    found = [route for route in routes if route.scope == netlink.SCOPE_LINK]
    if has_ipv6():
        routes = rtnl.dump(netlink.list_routes(netlink.MAIN_TABLE, family=socket.AF_INET6))
        found += [route for route in routes if not route.gateway]
    return [route for route in found if not route.is_default]
