"""A summary of the container traffic, for the node, which never sees frames itself.

The node uses it to decide which paths are probed often, and which hosts need links.
"""

import msgspec

from tulle.datapath.tables import ShortId


class TrafficReport(msgspec.Struct, frozen=True):
    """The traffic since the last report.

    ``partners``: the hosts with which this host's containers have exchanged unicast packets. ``bulk``: the
    hosts whose routes have carried more than a few small packets, including relayed frames and multicast.
    """

    partners: frozenset[ShortId] = frozenset()
    bulk: frozenset[ShortId] = frozenset()
