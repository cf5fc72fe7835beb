"""One run of a simulated daemon: a node, and the parts of ``tulle.daemon`` that it needs.

It runs the real ``Node``, and executes the node's events on the simulated underlay, kernel and disk. A
restart creates a new ``Daemon``; what must survive belongs to the ``Machine``.
"""

import math
from collections.abc import Callable
from functools import partial
from ipaddress import ip_interface
from random import Random
from typing import Any, Protocol, cast

import msgspec

from tulle.datapath.sleeve.commands import ReceivedMessage, UdpAddress
from tulle.datapath.tables import Tables
from tulle.datapath.vxlan import VxlanTransport
from tulle.events import Log
from tulle.host_keys.channel import MembersChannel, ThisHost
from tulle.host_keys.host_key import HostKey
from tulle.instant import Instant
from tulle.ipam.allocator_events import Done, Failed
from tulle.ipam.config import Consensus, IpamConfig
from tulle.mesh.mesh import MeshConfig
from tulle.mesh.mesh_events import Address, CloseLink, Dial, LinkId, Resolve, Writable
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS
from tulle.mesh.views import DialFailure
from tulle.mesh.wire_protocol.weave.session import WeaveSession
from tulle.mtu import DEFAULT_MTU
from tulle.names.nameserver import Nameserver
from tulle.names.network_answers import NetworkAnswers
from tulle.names.resolver import Resolver
from tulle.networks.address_choice import reserve_of
from tulle.networks.channel import NetworkChannel
from tulle.node.node import Node
from tulle.node.node_events import Frame, RunSleeveCommand, UseTables
from tulle.node.reach import outside
from tulle.node.wiring import NodeConfig, create_parts
from tulle.node.write_ahead import synchronous
from tulle.sim.clock import Clock
from tulle.sim.connection_ends import own_address
from tulle.sim.counting_allocator import CountingAllocator
from tulle.sim.disk import Disk
from tulle.sim.kernel import Kernel
from tulle.sim.network import Network
from tulle.sim.settings import DOMAIN, PORT, Settings
from tulle.sim.sleeve import SimulatedSleeve
from tulle.sim.transport import SimulatedTransport
from tulle.sim.users import Watcher
from tulle.sim.weave_net import WeaveNetAllocator, WeaveNetSession

VERSION = "99.0.0"
"""Has all features. It is fixed, so that a release changes no run."""

FASTEST_TICK = 0.0005
"""Minimum seconds between two ticks: event loops are no faster."""

MAX_TICKS = 2000
"""Ticks of a daemon within a second, without any event, that count as an endless loop."""


class Computer(Protocol):
    """What a daemon needs from its machine (``sim.machine``)."""

    addresses: tuple[str, ...]
    targets: list[str]
    password: bytes | None
    clock_offset: float
    disk: Disk
    kernel: Kernel
    watcher: Watcher[Any]

    def host_key(self) -> bytes:
        """The seed of the host's key."""

    def use_tables(self, tables: Tables) -> None:
        """Forward frames by these tables."""

    def answered(self, ticket: int, answer: Done | Failed) -> None:
        """A request for an address has completed."""


class Daemon:
    """Runs one ``Node`` and executes its events. Implements ``sim.network.Host``. ``number`` is the number of
    the host."""

    def __init__(
        self,
        number: int,
        name: PeerName,
        settings: Settings,
        network: Network,
        machine: Computer,
        rng: Random,
        reaches: Callable[[str, str], bool],
        adopted: Tables | None,
    ) -> None:
        self.name = name
        self.addresses, self.port = machine.addresses, PORT
        self.turns = 0
        self._network = network
        self._clock: Clock = network.clock
        self._machine = machine
        self._next_tick = math.inf
        self._second = -1
        self._alive = True
        self._suspended: list[Callable[[], object]] | None = None
        self.reach = None if settings.frames else SimulatedTransport(reaches)
        self.sleeve = SimulatedSleeve(
            [UdpAddress(ip, PORT) for ip in self.addresses], network.internet, self._arrived
        )
        self.node = self._make_node(number, settings, rng, adopted)
        self.resolver = Resolver(self.names, 1, Random(f"{number}/resolver"))
        self.answers = NetworkAnswers(self.names, 1, Random(f"{number}/answers"))
        self._orders: dict[type, Callable[[Any], None]] = {
            Dial: lambda order: network.dial(self, order.target),
            CloseLink: self._close_link,
            Writable: lambda order: self._write(order.link),
            Resolve: lambda order: self.node.mesh.resolved(
                order.host, settings.addresses(int(order.host[1:])), self.now
            ),
            Frame: lambda order: machine.kernel.send(order.data),
            RunSleeveCommand: lambda order: self.sleeve.execute(order.order),
            UseTables: lambda order: machine.use_tables(order.tables),
            Done: lambda answer: machine.answered(answer.ticket, answer),
            Failed: lambda answer: machine.answered(answer.ticket, answer),
            Log: lambda note: machine.watcher.logged(machine, note.level, note.text),
        }
        interfaces = [ip_interface(f"{ip}/{64 if is_ipv6(ip) else 8}") for ip in self.addresses]
        self.do(lambda: self.node.addresses_changed(outside(interfaces), self.now))
        self.do(lambda: self.node.multicast.channel.want((), "", self.now))

    @property
    def now(self) -> Instant:
        """Both clocks of this host."""
        now, offset = self._clock.now, self._machine.clock_offset
        return Instant(now.mono, now.wall + offset) if offset else now

    @property
    def ipam(self) -> CountingAllocator:
        assert isinstance(self.node.ipam, CountingAllocator)
        return self.node.ipam

    @property
    def names(self) -> Nameserver:
        """The name server."""
        assert self.node.names is not None
        return self.node.names

    @property
    def networks(self) -> NetworkChannel:
        """The isolated networks."""
        assert self.node.networks is not None
        return self.node.networks

    def stop(self) -> None:
        """Stop the daemon."""
        self._alive = False
        for ip in self.addresses:
            self._network.internet.listen(ip, None)

    # -- what the network tells --------------------------------------------------------------------------

    def accept(self, connection: int, remote: Address) -> bool:
        """See ``sim.network.Host``. While a daemon is suspended, its kernel accepts connections."""
        if self._suspended is not None:
            self._suspended.append(lambda: self._accept_late(connection, remote))
            return True
        taken = self.node.mesh.accepted(LinkId(connection), remote, self._here(remote), self.now)
        self.pump()
        return taken

    def dialled(self, connection: int, target: Address, local: Address) -> None:
        self.do(lambda: self.node.mesh.dialled(LinkId(connection), target, local, self.now))

    def dial_failed(self, target: Address, reason: str, failure: DialFailure) -> None:
        self.do(lambda: self.node.mesh.dial_failed(target, reason, self.now, failure))

    def received(self, connection: int, data: bytes) -> None:
        if self._suspended is not None:
            self._suspended.append(lambda: self.node.received(LinkId(connection), data, self.now))
        elif self._alive:
            self.pump(called=self.node.received(LinkId(connection), data, self.now))

    def writable(self, connection: int) -> None:
        self.do(lambda: self._write(LinkId(connection)))

    def closed(self, connection: int, reason: str) -> None:
        self.do(lambda: self.node.mesh.closed(LinkId(connection), reason, self.now))

    def frame(self, data: bytes) -> None:
        """A frame for the daemon arrived from the data path."""
        self.do(lambda: self.node.frame(data, self.now), called=False)

    def _arrived(self, arrival: ReceivedMessage) -> None:
        self.do(lambda: self.node.arrived(arrival, self.now), called=False)

    def paths_changed(self) -> None:
        """An underlay path may have changed."""
        if self.reach is not None:
            self.reach.paths_changed(self.now)
            self._schedule()

    # -- the pump ----------------------------------------------------------------------------------------

    def do(self, call: Callable[[], object], *, called: bool = True) -> None:
        """Call the node and execute its events; later, if the daemon is suspended. See ``Node.collect``."""
        if self._suspended is not None:
            self._suspended.append(call)
        elif self._alive:
            call()
            self.pump(called=called)

    def sleep(self, seconds: float) -> None:
        """Suspend the process for a while (SIGSTOP, an overloaded machine)."""
        if self._suspended is None:
            self._suspended = []
            self._clock.call_after(seconds, self._wake)

    def _wake(self) -> None:
        missed, self._suspended = self._suspended, None
        for call in missed or ():
            self.do(call)
        self._tick()

    def pump(self, *, called: bool = True) -> None:
        """Execute the node's events until there are no more. Multicast is not simulated."""
        now = self.now
        orders = self._orders
        while self._alive and (events := self.node.collect(now, called=called)):
            called = True
            for event in events:
                order = orders.get(type(event))
                if order is not None:
                    order(event)
        self._machine.watcher.processed(self._machine)
        self._schedule()

    def _make_node(self, number: int, settings: Settings, rng: Random, adopted: Tables | None) -> Node:
        records = self._machine.disk.load()
        uid = rng.randrange(1, 1 << 64)
        members = self._make_members(number, settings, rng, records)
        mesh_config = MeshConfig(
            name=self.name,
            nickname=f"h{number}",
            uid=uid,
            port=PORT,
            password=self._machine.password,
            conn_limit=settings.conn_limit,
            discovery=settings.discovery,
            full_mesh_limit=MAX_PEERS if number in settings.weave_net else settings.full_mesh_limit,
            transports=("fastdp", "sleeve") if settings.sleeve else ("fastdp",),
        )
        is_weave_net = number in settings.weave_net
        bootstrap = Consensus(len(self._machine.targets) + 1) if is_weave_net else settings.bootstrap(number)
        reserve = None if is_weave_net else reserve_of(settings.universe)
        ipam_config = IpamConfig(self.name, uid, settings.universe, settings.universe, bootstrap, reserve)
        voted = partial(self._machine.watcher.voted, self._machine) if settings.audit else None
        parts = create_parts(
            NodeConfig(mesh_config, VERSION, DEFAULT_MTU, ipam_config, DOMAIN),
            members,
            records,
            rng,
            partial(WeaveNetAllocator if is_weave_net else CountingAllocator, voted=voted),
            WeaveNetSession if is_weave_net else WeaveSession,
        )
        if is_weave_net:
            parts = msgspec.structs.replace(parts, keys=None, versions=None, ports=None, addresses=None)
        if self.reach is not None:
            parts = msgspec.structs.replace(parts, vxlan=cast(VxlanTransport, self.reach))
        return Node(parts, synchronous(self._machine.disk.commit), self.now, adopted)

    def _make_members(
        self, number: int, settings: Settings, rng: Random, records: list[tuple[str, str, bytes]]
    ) -> MembersChannel | None:
        password = self._machine.password
        if password is None or number in (*settings.keyless, *settings.weave_net):
            return None
        key = HostKey.from_seed(self._machine.host_key())
        return MembersChannel(ThisHost(key, self.name, f"h{number}", password), rng, records)

    def _close_link(self, order: CloseLink) -> None:
        self._machine.watcher.closed_link(self._machine, order.reason)
        if order.final_message:
            self._network.send(order.link, order.final_message)
        self._network.close(order.link)

    def _write(self, link: LinkId) -> None:
        network, mesh, now = self._network, self.node.mesh, self.now
        while network.room(link) and (data := mesh.pull(link, now)):
            network.send(link, data)

    def _schedule(self) -> None:
        if not self._alive:
            return
        due = max(self.node.next_deadline(), self._clock.mono + FASTEST_TICK)
        if due < self._next_tick:
            self._next_tick = due
            self._clock.call_at(due, self._tick_if_due)

    def _tick_if_due(self) -> None:
        if self._clock.mono >= self._next_tick:
            self._next_tick = math.inf
            if self._suspended is None:
                self._tick()

    def _tick(self) -> None:
        if self._alive:
            second = int(self._clock.mono)
            self.turns = self.turns + 1 if second == self._second else 0
            self._second = second
            if counts := self.sleeve.counts():
                self.node.counted(counts, self.now)
            self.node.tick(self.now)
            self.pump(called=False)

    def _accept_late(self, connection: int, remote: Address) -> None:
        if not self.node.mesh.accepted(LinkId(connection), remote, self._here(remote), self.now):
            self._network.close(connection)

    def _here(self, remote: Address) -> Address:
        """The address at which a connection from this address arrived."""
        return own_address(self.addresses, remote[0]) or self.addresses[0], self.port
