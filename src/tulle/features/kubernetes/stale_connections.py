"""Deletes the conntrack entries of former pods.

Policies check only new connections. If the entries stayed, a pod that gets a former pod's address could
continue that pod's connections unchecked. So they are deleted both on the pod's own node, and on the nodes at
the other ends of its connections.
"""

import asyncio
from collections.abc import Iterable
from ipaddress import IPv4Address

from tulle.host.concurrency.checks import Check
from tulle.host.netlink import conntrack
from tulle.networks.ipv6 import with_prefix

_PACE = 1.0
"""Seconds between two deletions, because the kernel walks its whole conntrack table for each."""


async def forget(addresses: Iterable[IPv4Address]) -> None:
    """Delete the conntrack entries of these pod addresses, and of their IPv6 addresses. Raises OSError."""
    ipv4 = list(addresses)
    await asyncio.to_thread(conntrack.forget_addresses, [*ipv4, *map(with_prefix, ipv4)])


class StaleConnections:
    """Collects the addresses that pods on other nodes have released, and deletes their entries in batches.

    The deletion is postponed while no pod of this node is *isolated*, that is, selected by a NetworkPolicy.
    """

    def __init__(self) -> None:
        self._released: set[int] = set()
        self.check = Check("the conntrack table", self._forget, pace=_PACE)

    def update(self, released: Iterable[int], assigned: Iterable[int], isolates: bool) -> None:
        """Note the addresses that pods have just ``released``, and those that were ``assigned`` to new pods.

        ``isolates``: whether this node has isolated pods.
        """
        self._released.update(released)
        if not isolates:  # the new pods may open any connection anyway, so their entries can stay
            self._released.difference_update(assigned)
        elif self._released:
            self.check.request()

    async def _forget(self) -> None:
        released, self._released = self._released, set()
        try:
            await forget(map(IPv4Address, released))
        except OSError:
            self._released |= released
            raise
