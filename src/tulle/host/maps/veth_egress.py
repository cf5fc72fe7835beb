"""Tells the local bypass (``local_flows.h``) which host-side veths it must not skip.

The bypass lets TCP between two local containers skip the bridge. It normally delivers straight into the
container, with ``bpf_redirect_peer``. That skips the qdisc of the host-side veth, where tools such as the CNI
plugin ``bandwidth`` limit a container's inbound rate. Frames for the veths in this map skip only the bridge,
which takes about 5 % more time.
"""

from collections.abc import Callable

from tulle.host.bpf.map import Layout, Map, number
from tulle.host.system.kernel_version import kernel_version

NEEDS_EGRESS = Layout("needs_egress", number("I", int), number("B", int))
_ALL_VETHS = 0
"""The key that stands for every veth. The other keys are ifindexes."""
_COUNTS_REDIRECTS = (6, 7)
"""The first kernel version that adds redirected frames to the container's receive counters, which ``docker
stats`` shows. On earlier kernels, no veth is skipped, so that these counters stay right. See Linux commit
024ee930cb3c, "bpf: Fix dev's rx stats for bpf_redirect_peer traffic".
"""


class VethEgress:
    """Writes the map of the veths that must not be skipped. Its methods raise OSError."""

    def __init__(self, needs_egress: Map[int, int], invalidate_flows: Callable[[], None]) -> None:
        self._needs_egress, self._invalidate_flows = needs_egress, invalidate_flows
        if kernel_version() < _COUNTS_REDIRECTS:
            needs_egress.set(_ALL_VETHS, 1)

    def with_qdisc(self) -> set[int]:
        """The ifindexes of the veths that are known to have a qdisc."""
        return {ifindex for ifindex, _ in self._needs_egress.items()} - {_ALL_VETHS}

    def add_qdisc(self, ifindex: int) -> None:
        """Send frames through this veth's qdisc, even in existing flows."""
        if self._needs_egress.get(ifindex) is None:
            self._needs_egress.set(ifindex, 1)
            self._invalidate_flows()

    def remove_qdisc(self, ifindex: int) -> None:
        """Remove a veth from the map, because it has lost its qdisc or no longer exists."""
        self._needs_egress.delete(ifindex)
