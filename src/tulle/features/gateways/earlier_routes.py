"""Keeps the egress routes that a previous daemon left in the kernel, until this daemon can replace them.

A route is an entry of an eBPF map, such as 192.0.2.0/24 -> the short id of host h2. A route to this host
itself is *local*: its packets leave here, and bypass any gateway for a larger subnet.

A new daemon knows no other host yet. If its database is damaged, it does not even know the gateways. If it
removed the routes, their packets would leave through this host. So each inherited route stays until one of
these calls:

- ``claim``: a configured gateway has the route's destination, and takes the route over.
- ``remove``: a user runs ``tulle gateway rm`` for its subnet.
- ``clear``: the other hosts have had the time to send all configured gateways, so the rest is outdated.
"""

from collections.abc import Collection, Mapping

from tulle.datapath.tables import ShortId
from tulle.host.maps.egress import Destination
from tulle.resources.egress import Subnet


class EarlierRoutes:
    """The inherited routes that no configured gateway has claimed yet.

    ``routes``: the content of the eBPF map at the start. ``own_id``: the short id that this host had.
    """

    def __init__(self, routes: Mapping[Destination, ShortId], own_id: ShortId | None) -> None:
        self._unclaimed = dict(routes)
        self._own_id = own_id

    def claim(self, destination: Destination) -> ShortId | None:
        """Hand a destination over to a configured gateway. Returns its earlier host, only the first time."""
        return self._unclaimed.pop(destination, None)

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

    def clear(self) -> None:
        """Drop all unclaimed routes."""
        self._unclaimed.clear()
