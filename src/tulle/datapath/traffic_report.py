"""What the node is told of container traffic, which it never sees itself."""

import msgspec

from tulle.datapath.tables import ShortId


class TrafficReport(msgspec.Struct, frozen=True):
    """The traffic since the last report.

    ``partners``: the hosts with which this host's containers have exchanged unicast packets. ``bulk``: the
    hosts whose routes have carried more than a few small packets, including relayed frames and multicast.
    """

    partners: frozenset[ShortId] = frozenset()
    bulk: frozenset[ShortId] = frozenset()
