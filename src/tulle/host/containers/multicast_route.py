"""Keeps a container's multicast route on the tulle interface that has its default route.

On Docker's bridge networks, multicast follows the default route. tulle instead adds a route for multicast, on
the first tulle network that a container joins. But Docker joins networks in random order (``allocateNetwork``
in moby 28's daemon/container_operations.go iterates over a map), so the replicas of a service would send to
different networks. What happens to the multicast route therefore depends on where the default route is:

- On another tulle network: the multicast route moves there.
- On a bridge network: the multicast route stays, so that multicast still reaches other hosts.
- On a macvlan or ipvlan network: the multicast route is removed. Users add such a network to reach their LAN,
  mostly for discovery by multicast.
"""

from collections.abc import Sequence

from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.host.containers.veth import MULTICAST
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.links import find_link, link_at
from tulle.host.netlink.requests import Rtnl
from tulle.networks.endpoints import Endpoint

_LAN_KINDS = ("macvlan", "ipvlan")


async def follow_default_route(endpoints: Sequence[Endpoint], only_to_lan: bool = False) -> None:
    """Move or remove the multicast route on these endpoints of one container. Raises OSError and UserError.

    With ``only_to_lan``, the route is not moved between the endpoints, but only removed in favour of the LAN.

    A missing route stays missing: Docker may be about to add it, and refuses duplicates (moby's
    ``setInterfaceRoutes``).
    """

    def move(host: Rtnl, inside: Rtnl) -> None:
        """``host`` and ``inside`` are netlink sockets on the host and in the container."""
        veths = filter(None, (find_link(host, endpoint.veth) for endpoint in endpoints))
        # The ifindexes of the container's ends, except for the ends that are still in the host's namespace.
        tulle_links = {veth.peer for veth in veths if veth.peer_namespace is not None}
        routes = inside.dump(netlink.list_routes(netlink.MAIN_TABLE))
        default_link = next((route.link for route in routes if route.is_default), 0)  # 0: no default route
        removals = [
            netlink.delete_route(route)
            for route in routes
            if route.network == MULTICAST and route.link in tulle_links - {default_link}
        ]
        if not removals or not default_link:
            return
        if default_link in tulle_links and not only_to_lan:
            # ``yielding`` adds the route behind the existing multicast routes, instead of replacing one.
            inside.send([netlink.on_link_route(default_link, MULTICAST, yielding=True), *removals])
        elif (link := link_at(inside, default_link)) is not None and link.kind in _LAN_KINDS:
            inside.send(removals)

    try:
        await netns_lookup.run_with_netlink(endpoints[0].container, move)
    except UserError as error:
        if not netns_lookup.means_gone(error):
            raise
