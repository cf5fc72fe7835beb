"""Runs the pure node in asyncio: passes network and timer events to it, and executes the effects that it
returns.

Everything runs in one event loop. Every call of the node must be followed by ``pump``. ``pump`` executes the
node's events until there are no more, and then sets one timer to the node's next deadline. Input that
arrives in large numbers, such as frames and messages of peers, uses ``pump_soon``, which pumps once for all.

To collect events, the node normally polls all its parts, such as the mesh, IPAM and the nameserver. But most
input concerns only the transports. Its handlers pass ``called=False``, which means that no other part was
called, so that the node can skip those parts.
"""

import asyncio
import contextlib
import logging
import socket
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, TypeVar

from tulle.core.kernel import Kernel
from tulle.core.node.connections import Links
from tulle.core.node.disk_writer import DiskWriter
from tulle.core.node.path_use import PathUse
from tulle.core.node.pending_requests import Tickets
from tulle.datapath.sleeve.commands import ReceivedMessage, SendRefused, UdpAddress
from tulle.datapath.wireguard import CorrectEndpoint
from tulle.errors import StorageError
from tulle.events import Log, Save
from tulle.host.concurrency.tasks import Tasks, log_error
from tulle.host.sockets.socket_addresses import from_socket
from tulle.host.state.store import Change
from tulle.host.vxlan.multicast_snooping import Joined
from tulle.instant import Instant
from tulle.ipam.allocator_events import Done, Failed
from tulle.mesh.mesh_events import Address, CloseLink, Dial, IsClone, LinkId, Resolve, Writable
from tulle.mesh.views import DialFailure
from tulle.node.node import Node
from tulle.node.node_events import (
    AddressesGiven,
    ContainersChanged,
    Fence,
    ForgetPathMtus,
    Frame,
    HostsBack,
    HostsChanged,
    NetworksChanged,
    NewPassword,
    NodeEvent,
    RefuseSenders,
    RunSleeveCommand,
    ServicesChanged,
    UseGroups,
    UseRelays,
    UseTables,
    UseWireguard,
)
from tulle.node.reach import Interface, Reach
from tulle.node.rpc_channel import RpcRequest

log = logging.getLogger("tulle")
Announced = TypeVar(
    "Announced",
    AddressesGiven,
    ContainersChanged,
    Fence,
    HostsChanged,
    IsClone,
    NetworksChanged,
    NewPassword,
    ServicesChanged,
    RpcRequest,
)
"""The events to which other parts of the daemon can subscribe."""
LEVELS = {name: getattr(logging, name.upper()) for name in ("debug", "info", "warning", "error")}
PAUSE_AFTER_ERROR = 1.0
"""Seconds until the next tick after an internal error."""
LAST_WRITE = 5.0
"""Seconds for a slow disk to write the remaining records when the daemon stops."""
LATE = 0.05
"""Seconds. If the timer is later than this, frames may be waiting that the event loop has not read yet."""


def now() -> Instant:
    """The monotonic and the wall clock of this machine."""
    return Instant(time.monotonic(), time.time())


class NodeRunner:
    """Connects the node to sockets, timers, the kernel and the disk. ``_handlers`` maps its events."""

    def __init__(self, node: Node, kernel: Kernel, disk: DiskWriter | None = None) -> None:
        """``disk`` writes the node's records in the background; None: they are written immediately."""
        self.node = node
        self._kernel = kernel
        self._disk = disk
        if disk is not None:
            disk.listeners.append(self.pump)
        self.links = Links(self)  # the mesh's TCP sockets; they call the ``link_*`` methods
        self.tickets = Tickets(withdraw=self._cancel_request, asked=self.pump)
        """The requests that wait for the node's response, each under a number: its ticket."""
        self._subscribers: dict[type, list[Callable[[Any], object]]] = {}
        self._timer: asyncio.TimerHandle | None = None  # calls ``_tick`` at the node's next deadline
        self._timer_set_at = 0.0  # to tell how long ``_tick`` has waited for a CPU
        self._path_use = PathUse(lambda: kernel.path)  # polls with which hosts containers exchange traffic
        self._scheduled_pump: asyncio.Handle | None = None  # set by ``pump_soon``, until the pump runs
        self._called = True
        """Whether a part other than the transports may have been called since the last ``_collect``."""
        self._pumping = False  # a handler that calls ``pump`` leaves the work to the running loop
        self._closed = False
        self._tasks = Tasks()
        self._handlers: dict[type, Callable[[Any], object]] = {
            Dial: lambda event: self.links.dial(event.target),
            CloseLink: lambda event: self.links.close_link(event.link, event.final_message),
            Writable: lambda event: self.links.writable(event.link),
            Resolve: lambda event: self.spawn(self._resolve(event.host)),
            Frame: lambda event: kernel.path.tap.write(event.data),
            RunSleeveCommand: lambda event: kernel.sleeve.do(event.order),
            UseTables: lambda event: kernel.use_tables(event.tables, event.moved),
            RefuseSenders: lambda event: kernel.refuse_senders(event.addresses),
            UseGroups: lambda event: kernel.path.groups.apply(event.tables),
            UseWireguard: lambda event: kernel.use_wireguard(event.peers, event.members),
            CorrectEndpoint: lambda event: kernel.correct_endpoint(event),
            UseRelays: lambda event: kernel.use_relays(event.tables),
            ForgetPathMtus: lambda _: kernel.forget_path_mtus(),
            HostsBack: lambda event: kernel.reannouncer.hosts_are_back(event.since),
            **dict.fromkeys(Announced.__constraints__, self._notify),  # each type that ``Announced`` lists
            Done: lambda response: self.tickets.done(response.ticket, response.result),
            Failed: lambda response: self.tickets.failed(response.ticket, response.error),
            Log: lambda event: log.log(LEVELS[event.level], "%s", event.text),
        }

    def subscribe(self, kind: type[Announced], handler: Callable[[Announced], object]) -> None:
        """Call ``handler`` for each event of this kind, after earlier subscribers."""
        self._subscribers.setdefault(kind, []).append(handler)

    def _notify(self, event: NodeEvent) -> None:
        for handler in self._subscribers.get(type(event), ()):
            try:
                handler(event)
            except Exception as error:
                log_error(f"{type(event).__name__} was not executed", error)

    def pump(self) -> None:
        """Execute the node's events until there are no more. Any part of the node may have been called."""
        self._called = True
        self._execute_all()

    def pump_soon(self, *, called: bool = True) -> None:
        """``pump`` in the next turn of the event loop, so that changes share one disk write and one gossip.

        ``called``: False if only the transports can have new events.
        """
        self._called |= called
        if self._scheduled_pump is None and not self._pumping and not self._closed:
            self._scheduled_pump = asyncio.get_running_loop().call_soon(self._execute_all)

    def _execute_all(self) -> None:
        if self._pumping or self._closed:
            return
        self._pumping = True
        self._cancel_scheduled_pump()
        try:
            while events := self._collect():
                for event in events:
                    self._execute(event)
        finally:
            self._pumping = False
        self._set_timer()

    def _collect(self) -> list[NodeEvent]:
        called, self._called = self._called, False
        return self.node.collect(now(), called=called)

    def _execute(self, event: NodeEvent) -> None:
        """Execute one event. An internal error in it must not affect the others."""
        try:
            self._handlers[type(event)](event)
        except Exception as error:
            log_error(f"{type(event).__name__} was not executed", error)

    def save_soon(self, changes: Iterable[Change]) -> None:
        """Save these records soon; ``saved`` waits for that. Raises StorageError if the last write failed."""
        self.node.raise_unsaved()
        for change in changes:
            self.node.keep(Save(change.kind, change.key, change.value))
        self.pump_soon()

    async def saved(self) -> None:
        """Wait until all records until now are on disk. Raises StorageError.

        A change of the cluster settings is staged until it is on disk. It has taken effect if this returns,
        and is dropped if it raises.
        """
        # Take the latest staged change now, to check its own outcome after the writes.
        staged = self.node.settings.staged[-1] if self.node.settings.staged else None
        self.pump()  # starts a write, unless one is in progress
        await self._finish_current_write()
        await self._finish_current_write()  # the next write has the records that were queued meanwhile
        if staged is not None:
            if staged.error is not None:
                raise staged.error
            if staged.is_saved:
                return  # the change has taken effect, even if a later write has failed
        self.node.raise_unsaved()

    async def _finish_current_write(self) -> None:
        """Wait for the disk write that is in progress, if any."""
        write = self.node.current_write
        if self._disk is None or write is None:
            return
        while self.node.current_write == write:
            await self._disk.next()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run ``work`` in the background, and log its errors."""
        self._tasks.spawn(work)

    async def close(self) -> None:
        """Write all records, and stop the timer, background tasks and connections."""
        gives_up_addresses = self.node.ipam is not None and self.node.ipam.leaving
        if self._kernel.remove_on_close or gives_up_addresses:
            await self._leave()
        # Other hosts' DNS names, the container records and the address book are normally saved with a delay.
        if self.node.names is not None:
            self.node.names.save_others(now())
        self.node.containers.save_now()
        self.node.mesh.connector.save_addresses()
        with contextlib.suppress(StorageError, TimeoutError):  # already logged
            async with asyncio.timeout(LAST_WRITE):
                await self.saved()
        self._closed = True
        self._cancel_scheduled_pump()
        if self._timer is not None:
            self._timer.cancel()
        await self._tasks.stop()
        await self.links.close()

    async def _leave(self) -> None:
        """Tell the other hosts that this host leaves the cluster. They confirm it by closing connections."""
        self.node.leave(now())  # announces it
        self.pump()
        self.node.mesh.leave(now())  # closes all connections
        self.pump()
        await self.links.closed()

    def frame_received(self, frame: bytes) -> None:
        self.node.transports.frame(frame, now())
        self.pump_soon(called=False)

    def sleeve_reported(self, report: ReceivedMessage | SendRefused) -> None:
        """The sleeve received a message, or could not send one."""
        if isinstance(report, ReceivedMessage):
            self.node.sleeve.arrived(report, now())
        else:
            self.node.sleeve.refused(report, now())
        self.pump_soon(called=False)

    def groups_joined(self, joined: Joined) -> None:
        """The multicast groups with members on this host have changed."""
        self.node.multicast.channel.want(joined.groups, joined.everything, now())
        self.pump()

    def wireguard_device_changed(self, missing: str) -> None:
        """``missing`` is the reason why the WireGuard device has disappeared, or "" if it exists again."""
        self.node.datapath.wireguard.device_changed(missing, now())
        self.pump()

    def wireguard_endpoints_read(self, in_kernel: Mapping[bytes, UdpAddress]) -> None:
        self.node.datapath.wireguard_endpoints_read(in_kernel, now())
        self.pump_soon(called=False)

    def host_addresses_changed(self, addresses: Mapping[Interface, Reach]) -> None:
        self.node.addresses_changed(addresses, now())
        self.pump()

    # LinkHandler

    def link_accepted(self, link: LinkId, remote: Address, local: Address) -> bool:
        taken = self.node.mesh.accepted(link, remote, local, now())
        self.pump()
        return taken

    def link_dialled(self, link: LinkId, target: Address, local: Address) -> None:
        self.node.mesh.dialled(link, target, local, now())
        self.pump_soon()

    def link_dial_failed(self, target: Address, reason: str, failure: DialFailure) -> None:
        self.node.mesh.dial_failed(target, reason, now(), failure)
        self.pump_soon()

    def link_received(self, link: LinkId, data: bytes) -> None:
        must_poll_all = self.node.received(link, data, now())  # false for gossip that can wait
        self.pump_soon(called=must_poll_all)

    def link_closed(self, link: LinkId, reason: str) -> None:
        self.node.mesh.closed(link, reason, now())
        self.pump_soon()

    def link_pull(self, link: LinkId) -> bytes:
        """The next data to send. Pending events run first, because data must not precede its disk write."""
        if self._scheduled_pump is not None:
            self._execute_all()
        data = self.node.mesh.pull(link, now())
        self._called |= self.node.mesh.has_events  # so that the next ``_collect`` does not skip the mesh
        return data

    def _cancel_request(self, ticket: int) -> None:
        """Withdraw a request. It may be an RPC or a request to IPAM, so both parts are told."""
        self.node.rpc.cancel(ticket)
        if self.node.ipam is not None:
            self.node.ipam.cancel(ticket)
            self.pump()

    def _cancel_scheduled_pump(self) -> None:
        if self._scheduled_pump is not None:
            self._scheduled_pump.cancel()
            self._scheduled_pump = None

    def _set_timer(self) -> None:
        deadline = self.node.next_deadline()
        if self._timer is not None:
            if self._timer.when() == deadline and not self._timer.cancelled():
                return
            self._timer.cancel()
            self._timer = None
        if deadline != float("inf"):
            self._timer_set_at = now().mono
            self._timer = asyncio.get_running_loop().call_at(deadline, self._tick)

    def _tick(self) -> None:
        """Let the node handle its deadlines, because the timer has fired.

        The node first gets waiting frames and fresh counters, so that it does not mistake an unread reply for
        a lost one.
        """
        delay = 0.0 if self._timer is None else now().mono - self._timer.when()
        # The deadline may already have passed when the timer was set. Only the delay since then is due to a
        # lack of CPU time.
        waited_for_cpu = min(delay, now().mono - self._timer_set_at)
        self.node.delayed(waited_for_cpu, now())
        self._timer = None
        try:
            if delay > LATE:
                self._kernel.drain_frames(lambda frame: self.node.transports.frame(frame, now()))
            if self._scheduled_pump is not None:
                self._execute_all()  # send pending messages before the counters are read
            self._report_counters()
            self.node.tick(now())
            self._execute_all()
        except Exception as error:
            log_error(f"the mesh is not updated, and this is tried again in {PAUSE_AFTER_ERROR:.0f} s", error)
            self._timer = asyncio.get_running_loop().call_later(PAUSE_AFTER_ERROR, self._tick)

    def _report_counters(self) -> None:
        """Tell the node what can only be polled.

        That is the traffic with each host, the pairs of hosts for which the sleeve has relayed, whether the
        key for relayed traffic needs renewal, and the TCP connections whose other end has gone silent.
        """
        self.node.sleeve.counted(self._kernel.sleeve.changed_counts(), now())
        if (traffic := self._path_use.poll(now().mono)) is not None:
            self.node.traffic_seen(traffic, now())
            self._kernel.traffic_seen()
        if relayed := self._kernel.sleeve.relayed():
            self.node.relayed(relayed, now())
        if self._kernel.sleeve.end_to_end.needs_new_key():
            self.node.renew_relay_key(now())
        for link in self.links.unacknowledged(now().mono):
            has_started_check = self.node.mesh.unacknowledged(link, now())
            self._called |= has_started_check

    async def _resolve(self, host: str) -> None:
        loop = asyncio.get_running_loop()
        try:
            found = await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except OSError as error:
            log.warning("peer %s: its name does not resolve (%s)", host, error.strerror)
            found = []
        self.node.mesh.resolved(host, [from_socket(entry[4])[0] for entry in found], now())
        self.pump()
