"""Keeps the egress routes that a previous daemon left in the kernel, until this daemon can replace them.

A route is an entry of an eBPF map, such as 192.0.2.0/24 -> the short id of host h2. A route through another
host is *remote*. A route to this host itself is *local*: its packets leave here, and bypass any gateway for a
larger subnet.

A new daemon knows no other host yet. If its database is damaged, it does not even know the gateways. If it
removed the routes, their packets would leave through this host. So each route passes three steps:

1. It is *unclaimed* until a configured gateway has its destination (``claim``). It is dropped if no gateway
   turns up (``drop_outdated``), or if a user runs ``tulle gateway rm`` for its subnet (``remove``).
2. Its host is *kept* as that gateway's active host, for as long as ``is_health_unknown``.
3. ``Failover`` chooses the active host, beginning with the kept host (``hand_over_if_known``).
"""

from collections.abc import Collection, Iterable, Mapping

from tulle.core.node.runner import now
from tulle.datapath.tables import ShortId
from tulle.features.gateways.failover import Failover
from tulle.features.gateways.hosts import GatewayHosts
from tulle.host.maps.egress import NOBODY, Destination
from tulle.node.node import Node
from tulle.resources.channel import Gateway
from tulle.resources.egress import Subnet

RECONNECT = 5.0
"""Seconds for which a host is kept although neither the mesh nor the kernel reaches it. Each claim restarts
the time, because gossip may deliver a gateway's setting before anything about its hosts.
"""


class EarlierRoutes:
    """``routes``: the content of the eBPF map at the start. ``own_id``: the short id that this host had."""

    def __init__(
        self, node: Node, hosts: GatewayHosts, routes: Mapping[Destination, ShortId], own_id: ShortId | None
    ) -> None:
        self._node, self._hosts = node, hosts
        self._own_id = own_id
        self._unclaimed = dict(routes)
        self._kept: dict[Gateway, ShortId] = {}
        self._reconnect_until = now().mono + RECONNECT

    # -- step 1: unclaimed routes

    def remote(self) -> dict[Destination, ShortId]:
        """The unclaimed routes through other hosts."""
        return {to: host for to, host in self._unclaimed.items() if host != self._own_id}

    def local(self, attached: Collection[Subnet]) -> list[Destination]:
        """The destinations of the local routes whose subnets are still directly connected (``attached``)."""
        return [to for to, host in self._unclaimed.items() if host == self._own_id and to.prefix in attached]

    def remove(self, subnet: Subnet) -> bool:
        """Drop the routes to this subnet through other hosts. Returns whether there were any."""
        found = [destination for destination in self.remote() if destination.prefix == subnet]
        for destination in found:
            del self._unclaimed[destination]
        return bool(found)

    def drop_outdated(self) -> None:
        """Drop the unclaimed routes once the other hosts have had the time to send all configured gateways.

        Also drop them if only local routes are left, because those are merely exceptions from remote routes.
        """
        if self._hosts.has_synced or not self.remote():
            self._unclaimed.clear()

    def claim(self, configured: Mapping[Gateway, Iterable[Destination]]) -> None:
        """Let all configured gateways take over the routes to their destinations. Forgets other gateways."""
        self._kept = {gateway: host for gateway, host in self._kept.items() if gateway in configured}
        for gateway, destinations in configured.items():
            for destination in destinations:
                host = self._unclaimed.pop(destination, NOBODY)
                if host != NOBODY:
                    self._kept[gateway] = host
                    self._reconnect_until = now().mono + RECONNECT

    # -- steps 2 and 3: kept hosts

    def kept_host(self, gateway: Gateway) -> ShortId | None:
        return self._kept.get(gateway)

    def is_health_unknown(self, short_id: ShortId) -> bool:
        """Whether the health of a host is not known yet, so that the previous daemon's choice stays."""
        owner = self._node.mesh.short_ids.get(short_id)
        if owner is not None and (self._hosts.is_reachable(owner) or self._hosts.is_able(owner) is False):
            return False  # its daemon is reachable, or it is known to be unable to be a gateway
        kernel_is_reachable = self._node.forwards_to(short_id)
        return kernel_is_reachable or now().mono < self._reconnect_until

    def hand_over_if_known(self, gateway: Gateway, failover: Failover) -> None:
        """Stop keeping the gateway's host once its health is known, and let ``failover`` continue with it."""
        kept = self._kept.get(gateway)
        if kept is None or self.is_health_unknown(kept):
            return
        del self._kept[gateway]
        if (owner := self._node.mesh.short_ids.get(kept)) is not None:
            failover.resume(gateway, owner, now().mono)
