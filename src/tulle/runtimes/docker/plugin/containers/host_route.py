"""Chooses a new interface's route to the host, which is the container's resolver and default gateway.

Docker sets up interfaces in any order, refuses duplicate routes, and puts the default route on the interface
with the best route to the gateway (``allocateNetwork``, ``setInterfaceRoutes`` and ``programGateway`` in moby
28). So each interface reaches the host's address through a prefix of a different length. Routed networks,
whose default gateway is the host, get /32 to /27, and so win the default route. Others get /26 to /24. When
these are used up, all further interfaces share the last prefix.
"""

from collections.abc import Collection, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

_ROUTED_LENGTHS, _OTHER_LENGTHS = range(32, 26, -1), range(26, 23, -1)


class HostRoute(NamedTuple):
    """A subnet around the host's address, to route through an interface. ``is_shared``: another interface of
    the container has this route already.
    """

    prefix: IPv4Network
    is_shared: bool = False


def host_route(
    host: IPv4Address, is_routed: bool, others_routed: Sequence[bool], existing: Collection[object]
) -> HostRoute | None:
    """The route to ``host`` for a container's new interface; None if it should get none.

    ``is_routed``: the host is the default gateway of the interface's network. ``others_routed``: the same for
    the container's other networks. ``existing``: the container's routes.
    """
    lengths = _ROUTED_LENGTHS if is_routed else _OTHER_LENGTHS
    prefixes = [IPv4Network((host, length), strict=False) for length in lengths]
    if not others_routed:
        return HostRoute(prefixes[0])
    taken = others_routed.count(is_routed)  # a starting container may not have their routes yet
    has_foreign_route = not taken and prefixes[0] in existing  # of `container attach`
    free = [prefix for prefix in prefixes[taken:] if prefix not in existing]
    if free and not has_foreign_route:
        return HostRoute(free[0])
    return HostRoute(prefixes[-1], is_shared=True) if prefixes[-1] in existing else None
