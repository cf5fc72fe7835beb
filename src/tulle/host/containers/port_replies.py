"""Attaches the eBPF program that sends the replies from a Docker container's published ports (``ports``) back
to docker_gwbridge, where the requests came from (``port_redirect``).

The program has a variant for each of two hooks:

1. The ingress of the host-side veth is preferred (``tulle_ports_ret``). Replies have then passed the
   container's qdisc, and the container's interface needs no ``clsact`` qdisc, so `tc` works in the container
   as on a bridge. But the program must run first there: tulle's anti-spoofing would drop the replies, and
   another tool's program could accept them before it runs.
2. If the program cannot run first, it is attached to the egress of the container's interface
   (``tulle_ports_out``). It is never moved back from there.
"""

import errno
from collections.abc import Callable
from contextlib import AbstractContextManager

from tulle.host.bpf import filters, hook_order
from tulle.host.bpf.filters import HANDLE, PRIORITY, Direction
from tulle.host.bpf.loader import BpfObject
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link

_REPLY_HANDLE = HANDLE + 1
"""The tc handle of the reply program. Its filter has the same priority as tulle's main program on the veth
(``from_container``), because tulle would mistake a filter with a lower priority number for another tool's."""


class ReplyHook:
    """Chooses the hook for the tulle interface with this host-side ``veth``, and attaches the program there.

    The calling thread is in the container, and ``on_host`` takes it to the host for a moment. All methods
    raise OSError.
    """

    def __init__(self, veth: Link, host: Rtnl, on_host: Callable[[], AbstractContextManager[None]]) -> None:
        self._veth, self._on_host = veth, on_host
        id_in_container = filters.attached(veth.peer, Direction.EGRESS)  # ``peer``: the container's interface
        with on_host():
            id_on_host = filters.attached(veth.index, Direction.INGRESS, _REPLY_HANDLE)
            self.is_on_host = not id_in_container and _runs_first(
                host, veth.index, is_attached=bool(id_on_host)
            )
            """Whether the program belongs on the host-side veth, and not in the container."""
        self.program = id_in_container or id_on_host
        """The id of the program that is already attached at either hook; None if there is none."""
        self.is_attached = bool(id_on_host if self.is_on_host else id_in_container)  # at the chosen hook

    def attach(self, programs: BpfObject) -> None:
        if self.is_on_host:
            with self._on_host():
                filters.attach(
                    self._veth.index, Direction.INGRESS, programs.program("tulle_ports_ret"), _REPLY_HANDLE
                )
        else:
            filters.attach(self._veth.peer, Direction.EGRESS, programs.program("tulle_ports_out"))

    def verify(self) -> None:
        """Raise OSError if the filter in the container has ended up at the ingress. That happens with the
        qdisc ``ingress``, which has no egress hook.
        """
        if not self.is_on_host and filters.attached(self._veth.peer, Direction.INGRESS):
            raise OSError(
                errno.EBUSY,
                "its replies are lost; replace its qdisc ingress with clsact, or remove the programs of other"
                f" tools from {self._veth.name}, and restart it",
            )


def _runs_first(host: Rtnl, veth: int, is_attached: bool) -> bool:
    """Whether the program runs first on the host-side veth, or will once it is attached.

    tulle's main program there (``from_container``, with ``HANDLE``) must be present: if it were attached
    later, it would run before this program.
    """
    # The kernel lists each priority with the handle 0, and then its filters in the order in which they run.
    handles = (0, _REPLY_HANDLE, HANDLE) if is_attached else (0, HANDLE)
    first = hook_order.tc_filters(host, veth, Direction.INGRESS)[: len(handles)]
    is_first_filter = first == [(PRIORITY, handle) for handle in handles]
    return is_first_filter and not hook_order.tcx_programs(veth, Direction.INGRESS)
