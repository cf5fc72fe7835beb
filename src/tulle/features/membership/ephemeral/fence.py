"""Writes the end of this ephemeral host's lease into the kernel, as the fence, which works even without a
daemon (``host/bpf/fence.h``).

The daemon counts monotonic time, which stands still while the machine is suspended. The kernel counts boot
time, which does not.

``holder`` renews the lease, and emits a ``Fence`` event with each new deadline, in monotonic seconds; -inf
means closed. The kernel's value is one of these:

    0 (NO_FENCE)       a permanent host
    1 (FENCE_CLOSED)   a deadline long past: the daemon waits for a lease
    higher             the deadline, in nanoseconds of boot time
"""

import time

from tulle.core.kernel import Kernel
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.host.bpf.layout import FENCE_CLOSED, NO_FENCE
from tulle.host.vxlan.device import KernelPath
from tulle.node.leases.holder import Holder
from tulle.node.node_events import Fence

_NANOSECONDS = 1e9
_MIN_SUSPEND = 1.0
"""Seconds. A smaller difference between the clocks may be a delay between reading them."""


def suspended_seconds() -> float:
    """For how long this machine was suspended since its boot. The order of the two reads makes any error an
    underestimate, which closes the fence early.
    """
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()


def remove_fence(kernel: Kernel) -> None:
    """Remove a leftover fence, on a machine that was ephemeral, lost its state, and is now permanent."""
    if isinstance(kernel.path, KernelPath) and kernel.path.fence != NO_FENCE:
        kernel.path.set_fence(NO_FENCE)


class KernelFence:
    """Writes each new deadline of the lease into the kernel. Raises UserError without eBPF.

    At the start, it takes over the deadline that the previous daemon has left there.
    """

    def __init__(self, kernel: Kernel, runner: NodeRunner, holder: Holder) -> None:
        self._kernel, self._runner, self._holder = kernel, runner, holder
        self._boot_time_offset = suspended_seconds()  # boot time minus monotonic time
        if self._path.fence > FENCE_CLOSED:  # a deadline, which the previous daemon wrote
            holder.expires_at = self._path.fence / _NANOSECONDS - self._boot_time_offset
        else:
            self._path.set_fence(FENCE_CLOSED)
        self._has_started = False
        runner.subscribe(Fence, self._write)

    def start(self) -> None:
        """Allow a closed fence to open.

        Call this when the addresses of all containers are known, because the fence must stay closed while a
        container has an address that now belongs to another host.
        """
        if not self._has_started and self._holder.fence is not None:
            self._has_started = True
            self._write(self._holder.fence)

    def check_clock(self) -> None:
        """Shorten the lease by the time for which the machine was suspended since the last call.

        Between a suspend and this call, the written deadlines are too early, which is safe.
        """
        slept = suspended_seconds() - self._boot_time_offset
        if slept >= _MIN_SUSPEND:
            self._boot_time_offset += slept
            self._holder.shorten(slept)
            self._runner.pump()

    def _write(self, fence: Fence) -> None:
        was_closed = self._path.fence == FENCE_CLOSED
        if was_closed and not self._has_started:
            return
        boot_nanoseconds = (fence.deadline + self._boot_time_offset) * _NANOSECONDS
        self._path.set_fence(int(max(boot_nanoseconds, FENCE_CLOSED)))  # never 0, which is ``NO_FENCE``
        if was_closed and not fence.is_closed:  # other hosts may know other MAC addresses by now
            self._kernel.reannouncer.hosts_are_back(since=0.0)  # announces all addresses again

    @property
    def _path(self) -> KernelPath:
        path = self._kernel.path
        if not isinstance(path, KernelPath):
            raise UserError(
                f"an ephemeral host needs eBPF to enforce its lease ({path.reason}); join this host with a"
                " token for permanent hosts"
            )
        return path
