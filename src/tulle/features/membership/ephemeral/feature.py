"""Plugs ephemeral hosts into the daemon.

When an ephemeral host's lease expires, other hosts may reuse its addresses. So its fence then *closes*: the
kernel cuts its containers off. ``_holder`` is this host as the holder of its lease (``node.leases.holder``),
not a holder of addresses. It is None on a permanent host, and so is ``_fence``.
"""

import logging

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.features.membership.ephemeral.fence import KernelFence, remove_fence
from tulle.features.membership.ephemeral.problems import lease_problems
from tulle.features.membership.readdressing import Readdressing
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.waiting import wait_until
from tulle.membership.ephemeral_hosts import SHUTTING_DOWN
from tulle.problems import Problem
from tulle.runtimes.docker.runtime import Docker

log = logging.getLogger(__name__)

CHECK_INTERVAL = 2.0
LEAVE_TIMEOUT, _PAUSE = 5.0, 0.05
"""Seconds for a permanent host to confirm that this host leaves, and between two checks."""


class Ephemeral(Feature):
    """The ``Feature`` that keeps the kernel's fence in step with the host lease, and leaves the cluster when
    the machine shuts down.

    It must exist before the node runs, so that no frame passes without a lease.
    """

    def __init__(self, core: Core, docker: Docker | None) -> None:
        self._core, self._node = core, core.runner.node
        self._readdressing = Readdressing(core, docker)
        self._holder = self._node.leases.holder if self._node.leases is not None else None
        self._fence = None if self._holder is None else KernelFence(core.kernel, core.runner, self._holder)
        if self._fence is None:
            remove_fence(core.kernel)

    def runtimes_started(self) -> None:
        if self._holder is not None:
            self._core.runner.spawn(Check("the lease of this host", self._check, CHECK_INTERVAL).run())

    async def _check(self) -> None:
        """Keep the fence current, and replace the container addresses that keep it closed.

        A host that was removed from the cluster and has a lease again has lost its addresses. Its fence opens
        only when none of its containers has an address that now belongs to another host.
        """
        assert self._holder is not None
        assert self._fence is not None
        self._fence.check_clock()  # shortens the lease if the machine was suspended
        self._fence.start()  # lets the fence open: the runtimes have started, so all addresses are known
        if self._holder.has_lease and self._holder.is_fenced:
            # Inside the cluster's range: get each address back from its new owner, or else replace it.
            await self._readdressing.reconcile()
            # Outside that range: replace the addresses that other hosts use now.
            for ident, address in self._holder.taken_addresses():
                await self._readdressing.replace(ident, address)

    async def stopping(self) -> None:
        """Leave the cluster if the machine shuts down, but not if only the daemon stops."""
        holder, members = self._holder, self._node.members
        if holder is None or members is None:
            return
        description = members.description.current()  # what this host gossips about itself
        is_leaving_already = description.gone
        # The drain that precedes a shutdown of the machine publishes the value ``SHUTTING_DOWN``.
        if is_leaving_already or SHUTTING_DOWN in description.values:
            members.commands.leave()
            self._core.runner.pump()  # sends the gossip
            await wait_until(lambda: holder.has_left, LEAVE_TIMEOUT, _PAUSE)
            if not holder.has_left:
                log.warning("no permanent host responds, so this host is removed only after twice its lease")

    def problems(self) -> list[Problem]:
        return lease_problems(self._node)
