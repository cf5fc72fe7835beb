"""Reads the facts about the host's bridges and routes that tulle's main table depends on."""

import asyncio
from collections.abc import Sequence
from ipaddress import IPv4Network, collapse_addresses

from tulle.host.firewall import bridge_kinds
from tulle.host.firewall.other_bridges import concerns_bridges, route_to_other_bridges
from tulle.host.firewall.ruleset import FirewallConfig, Wanted
from tulle.host.netlink.notifications import IPV6_ROUTES, ROUTES, ROUTING, Notifications
from tulle.host.netlink.route_conflicts import host_routes


class HostLayout:
    """Finds the host's uplinks, machine bridges and subnets for ``Firewall``, and notices changes of routes.

    Each coroutine computes the field of ``ruleset.Wanted`` with the same name, and raises OSError.
    """

    def __init__(self, config: FirewallConfig) -> None:
        self._config = config
        self._notifications: Notifications | None = None
        self.routes_changed = False
        """A route has changed, so the uplinks or subnets may be outdated. ``Firewall`` resets this flag."""

    def watch(self) -> None:
        self._notifications = Notifications(
            ROUTING, (ROUTES, IPV6_ROUTES), take=self._notified, missed=self._lost
        )

    def stop(self) -> None:
        if self._notifications is not None:
            self._notifications.close()

    async def uplinks(self, wanted: Wanted) -> Sequence[str]:
        """The bridges that connect to the underlay.

        The result is empty unless the host is the default gateway of a container network (``wanted.routed``),
        or has an address on one (``wanted.exposed``).

        As a side effect, this always copies the routes to other bridges (``other_bridges``), because DNS over
        TCP needs them on any host.
        """
        uplinks = await asyncio.to_thread(route_to_other_bridges, self._config.bridge)
        return uplinks if wanted.routed.networks or wanted.exposed else ()

    async def machine_bridges(self, uplinks: Sequence[str]) -> Sequence[str]:
        """The bridges that connect a LAN or VMs instead of containers."""
        found = await asyncio.to_thread(bridge_kinds.machine_bridges, self._config.bridge, uplinks)
        return tuple(sorted(found))

    async def host_subnets(self, wanted: Wanted) -> Sequence[IPv4Network]:
        """The subnets on the host's other interfaces that overlap a network whose default gateway it is."""
        networks, own_devices = wanted.routed.networks, (self._config.bridge, self._config.wireguard)

        def read() -> Sequence[IPv4Network]:
            if not networks:
                return ()
            routes = (route for route in host_routes() if route.device not in own_devices)
            overlapping = (route for route in routes if any(map(route.hides_part_of, networks)))
            return tuple(collapse_addresses(route.network for route in overlapping))

        return await asyncio.to_thread(read)

    def _notified(self, data: bytes) -> None:
        self.routes_changed = self.routes_changed or concerns_bridges(data)

    def _lost(self) -> None:
        """Notifications were lost, so any route may have changed."""
        self.routes_changed = True
