"""Puts a mark into the bridge's interface alias if this host shares its address range with other hosts.

A host that has lost its state would otherwise bootstrap IPAM a second time. The other hosts would refuse its
ring, and addresses would be used twice. The mark outlives the state file, because the bridge exists until a
reboot or ``tulle cluster leave``.
"""

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Network

from tulle.config.options import LaunchOptions
from tulle.core.node.runner import NodeRunner
from tulle.host.concurrency.checks import Check
from tulle.host.netlink import interfaces
from tulle.host.netlink.aliases import alias_of, set_alias
from tulle.host.state.store import Record
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import Consensus, Observer
from tulle.ipam.stored_addresses import RING
from tulle.node.node import Node
from tulle.problems import Code, Problem

CHECK_INTERVAL, REPAIR_INTERVAL = 2.0, 60.0
"""Seconds between two checks before and after the bridge has its mark."""
ALONE = Consensus(1)
"""With ``--ipalloc-init consensus=1``, the user says that there is no other host to ask."""


async def is_lost(options: LaunchOptions, records: Sequence[Record]) -> bool:
    """Whether this host has shared its range with other hosts, but has lost the IPAM ring."""
    if options.ipalloc_range is None or options.ipalloc_init == ALONE:
        return False
    known = any(record.kind == RING for record in records)
    return not known and await alias_of(options.bridge) == bridge_mark(options.ipalloc_range)


def without_bootstrap(options: LaunchOptions) -> LaunchOptions:
    """The options for a host that waits until another host sends the IPAM ring."""
    return replace(options, ipalloc_init=Observer())


class SharedRange:
    """Keeps the mark on the bridge. ``lost``: at the start, the bridge had the mark but there was no ring."""

    def __init__(self, runner: NodeRunner, bridge: str, lost: bool) -> None:
        self._runner = runner
        self._bridge = bridge
        self.lost = lost
        self._marked: int | None = None
        """The index of the bridge that has the mark."""
        self.check = Check("the mark on the bridge", self._mark)
        """Sets the mark. It is also requested for each new container: without the mark, a daemon that has
        lost its state could allocate that container's address again."""

    async def _mark(self) -> float:
        """Mark the bridge once others know of the range, and again when the bridge was replaced.

        Returns the seconds until the next check.
        """
        ipam = self._runner.node.ipam
        if ipam is not None and _is_shared(self._runner.node, ipam):
            if (index := interfaces.index_of(self._bridge)) != self._marked:
                await set_alias(self._bridge, bridge_mark(ipam.config.allocation_range))
            self._marked = index
        return CHECK_INTERVAL if self._marked is None else REPAIR_INTERVAL

    def problems(self) -> list[Problem]:
        """A problem while this host has lost the IPAM ring, and no other host has sent it.

        An ephemeral host has no such problem, because it only needs its lease.
        """
        ipam = self._runner.node.ipam
        if not self.lost or ipam is None or ipam.ring.owners or ipam.config.is_ephemeral:
            return []
        return [
            Problem(
                Code.IPAM_STATE_LOST,
                "the state of this host is lost, and only other hosts know which addresses are free:",
                "run `tulle host connect ADDRESS` with one of them. If no other host is left,"
                " start with --ipalloc-init consensus=1",
            )
        ]


def bridge_mark(whole: IPv4Network) -> str:
    """The mark for the address range ``whole``.

    It contains the range, so that IPAM can bootstrap again after all hosts have changed to another range. It
    must not begin like the alias of a host-side veth (``host.containers.alias``).
    """
    return f"tulle-bridge shares {whole} with other hosts"


def _is_shared(node: Node, ipam: Allocator) -> bool:
    """Whether there is a ring, and another host owns a part of it or is reachable."""
    owners = ipam.ring.owners
    return bool(owners) and bool(owners - {node.mesh.self_name} or node.hosts.others())
