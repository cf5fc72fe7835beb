"""The actions and faults of which a simulation's schedule consists, such as a crash or a partition. They are
values, so that a schedule can be printed, replayed and shrunk.
"""

from dataclasses import dataclass
from ipaddress import IPv4Interface
from itertools import product
from typing import ClassVar

from tulle.sim.paths import Quality
from tulle.sim.world import World


@dataclass(frozen=True, slots=True)
class Operation:
    """An event at one moment. Hosts are given by their numbers.

    ``is_check`` marks operations that assert something (``checks``). Shrinking never removes them.
    """

    is_check: ClassVar[bool] = False

    def apply(self, world: World) -> None:
        raise NotImplementedError


# -- daemons and machines


@dataclass(frozen=True, slots=True)
class Start(Operation):
    """A daemon starts. ``disk``: "kept", "lost" (empty, with a new peer ID), "wiped" (empty, with the same
    peer ID) or "old" (restored from a backup)."""

    host: int
    disk: str = "kept"

    def apply(self, world: World) -> None:
        world.start(self.host, self.disk)


@dataclass(frozen=True, slots=True)
class Crash(Operation):
    """A daemon is killed; with ``power`` its machine goes off."""

    host: int
    power: bool = False

    def apply(self, world: World) -> None:
        world.crash(self.host, self.power)


@dataclass(frozen=True, slots=True)
class Stall(Operation):
    """A daemon is suspended for a while; its kernel continues."""

    host: int
    seconds: float

    def apply(self, world: World) -> None:
        daemon = world.machines[self.host].daemon
        if daemon is not None:
            daemon.sleep(self.seconds)


@dataclass(frozen=True, slots=True)
class CpuDelay(Operation):
    """From now on, the daemon waits about this many seconds for a CPU whenever it wakes up."""

    host: int
    seconds: float

    def apply(self, world: World) -> None:
        world.machines[self.host].cpu_delay = self.seconds


@dataclass(frozen=True, slots=True)
class Snapshot(Operation):
    """A backup of a host's disk is made; ``Start(host, "old")`` restores it."""

    host: int

    def apply(self, world: World) -> None:
        world.machines[self.host].disk.snapshot()


@dataclass(frozen=True, slots=True)
class DiskFull(Operation):
    """From now on, every write of this host fails; with ``full=False``, writes succeed again."""

    host: int
    full: bool = True

    def apply(self, world: World) -> None:
        world.machines[self.host].disk.full = self.full


@dataclass(frozen=True, slots=True)
class SlowDisk(Operation):
    """From now on, each write of this host takes this many seconds."""

    host: int
    seconds: float

    def apply(self, world: World) -> None:
        world.machines[self.host].disk.delay = self.seconds


@dataclass(frozen=True, slots=True)
class Clock(Operation):
    """A host's wall clock is wrong by this many seconds from now on."""

    host: int
    offset: float

    def apply(self, world: World) -> None:
        world.machines[self.host].clock_offset = self.offset


# -- the underlay


@dataclass(frozen=True, slots=True)
class Partition(Operation):
    """Only hosts of the same group can reach each other. Hosts in no group form one more group.

    ``families``: the IP versions that are affected: "4", "6" or "46".
    """

    groups: tuple[tuple[int, ...], ...]
    families: str = "46"

    def apply(self, world: World) -> None:
        addresses = world.settings.addresses
        world.network.paths.partition(
            [[ip for host in group for ip in addresses(host, self.families)] for group in self.groups]
        )
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class Block(Operation):
    """No packet passes from one host to another; the other direction works."""

    source: int
    target: int

    def apply(self, world: World) -> None:
        for path in world.settings.paths(self.source, self.target):
            world.network.paths.block(*path)
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class Unblock(Operation):
    """Ends a ``Block``."""

    source: int
    target: int

    def apply(self, world: World) -> None:
        for path in world.settings.paths(self.source, self.target):
            world.network.paths.unblock(*path)
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class CutLinks(Operation):
    """No packet passes between any of ``hosts`` and any of ``others``, until ``Heal``."""

    hosts: tuple[int, ...]
    others: tuple[int, ...]

    def apply(self, world: World) -> None:
        for host, other in product(self.hosts, self.others):
            for source, target in world.settings.paths(host, other):
                world.network.paths.block(source, target)
                world.network.paths.block(target, source)
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class Heal(Operation):
    """All paths work again."""

    def apply(self, world: World) -> None:
        world.network.paths.heal()
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class BreakLinks(Operation):
    """All connections between two hosts are reset, as by a firewall."""

    one: int
    other: int

    def apply(self, world: World) -> None:
        world.network.reset_between(world.settings.paths(self.one, self.other))
        world.resets[min(self.one, self.other), max(self.one, self.other)] += 1
        world.changes += 1


@dataclass(frozen=True, slots=True)
class Filter(Operation):
    """A firewall between two hosts drops the kernel's tunnels, and with ``datagrams`` all UDP. TCP passes."""

    one: int
    other: int
    datagrams: bool = False

    def apply(self, world: World) -> None:
        for path in world.settings.paths(self.one, self.other):
            world.network.paths.filter(*path, self.datagrams)
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class BlockTcp(Operation):
    """A firewall between two hosts drops TCP, until ``Heal``. UDP passes."""

    one: int
    other: int

    def apply(self, world: World) -> None:
        for path in world.settings.paths(self.one, self.other):
            world.network.paths.filter_streams(*path)
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class Degrade(Operation):
    """All paths of a host have this latency and loss, until ``Heal``."""

    host: int
    quality: Quality

    def apply(self, world: World) -> None:
        for ip in world.settings.addresses(self.host):
            world.network.paths.degrade(ip, self.quality)
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class LimitMtu(Operation):
    """All paths of a host drop packets above ``mtu``, until ``Heal``. ``icmp``: senders get an ICMP error."""

    host: int
    mtu: int
    icmp: bool = False

    def apply(self, world: World) -> None:
        for ip in world.settings.addresses(self.host):
            world.network.paths.limit_mtu(ip, self.mtu, self.icmp)
        world.paths_changed()


@dataclass(frozen=True, slots=True)
class Readdress(Operation):
    """A host gets another IPv4 address, as from DHCP, and keeps running. Its site must have a subnet."""

    host: int

    def apply(self, world: World) -> None:
        world.readdress(self.host)


@dataclass(frozen=True, slots=True)
class RestartRouter(Operation):
    """The NAT router of a site (counted from 1) restarts, and loses all mappings.

    It silently drops the segments of earlier TCP connections. ``new_address``: it gets another outside
    address. ``keeps_ports``: UDP flows get their old outside ports again, as on Linux, so they notice no
    change.
    """

    site: int
    new_address: bool = False
    keeps_ports: bool = False

    def apply(self, world: World) -> None:
        world.restart_router(self.site, self.new_address, self.keeps_ports)


@dataclass(frozen=True, slots=True)
class Weather(Operation):
    """Sets the latency and loss of all paths."""

    quality: Quality

    def apply(self, world: World) -> None:
        world.network.paths.set_quality(self.quality)


# -- containers


@dataclass(frozen=True, slots=True)
class Launch(Operation):
    """A container starts; ``address`` None: any address."""

    host: int
    ident: str
    hostname: str = ""
    address: IPv4Interface | None = None

    def apply(self, world: World) -> None:
        machine = world.machines[self.host]
        if machine.daemon is not None and self.ident not in machine.containers:
            world.invariants.asked += 1
            machine.launch(self.ident, self.hostname, self.address)


@dataclass(frozen=True, slots=True)
class LaunchMany(Operation):
    """``count`` containers without DNS names start."""

    host: int
    count: int

    def apply(self, world: World) -> None:
        for number in range(self.count):
            Launch(self.host, f"many{number}").apply(world)


@dataclass(frozen=True, slots=True)
class LaunchChosen(Operation):
    """A container starts with an address that its user chose: the last free address of the host's ranges.

    With ``apart``, the user chooses a subnet instead: a /28 just below that address.
    """

    host: int
    ident: str
    hostname: str = ""
    apart: bool = False

    def apply(self, world: World) -> None:
        machine = world.machines[self.host]
        address = machine.last_free()
        if address is not None and self.apart:
            world.invariants.asked += 1
            machine.launch(self.ident, self.hostname, subnet=IPv4Interface((address.ip - 16, 28)).network)
        elif address is not None:
            Launch(self.host, self.ident, self.hostname, address).apply(world)


@dataclass(frozen=True, slots=True)
class End(Operation):
    """A container exits, or the request to start it is cancelled."""

    host: int
    ident: str

    def apply(self, world: World) -> None:
        machine = world.machines[self.host]
        machine.cancel_request(self.ident)
        machine.end(self.ident)


@dataclass(frozen=True, slots=True)
class Traffic(Operation):
    """From now on, containers of two hosts ping each other. ``stress.histories.monitor`` sends the pings."""

    one: int
    other: int

    def apply(self, world: World) -> None:
        world.traffic.setdefault((min(self.one, self.other), max(self.one, self.other)), world.clock.mono)


# -- operators


@dataclass(frozen=True, slots=True)
class Rmpeer(Operation):
    """``tulle host rm`` on ``host``. It removes the peer ID that the host ``peer`` had when the run began."""

    host: int
    peer: int
    force: bool = False

    def apply(self, world: World) -> None:
        world.rmpeer(self.host, self.peer, self.force)


@dataclass(frozen=True, slots=True)
class Reset(Operation):
    """``tulle cluster leave``."""

    host: int
    force: bool = False

    def apply(self, world: World) -> None:
        world.reset(self.host, self.force)


@dataclass(frozen=True, slots=True)
class Connect(Operation):
    """``tulle host connect``."""

    host: int
    targets: tuple[int, ...]
    replace: bool = False

    def apply(self, world: World) -> None:
        world.machines[self.host].connect(map(world.settings.target, self.targets), self.replace)


@dataclass(frozen=True, slots=True)
class Forget(Operation):
    """``tulle host forget``."""

    host: int
    targets: tuple[int, ...]

    def apply(self, world: World) -> None:
        world.machines[self.host].forget(map(world.settings.target, self.targets))


# -- members of an encrypted cluster


@dataclass(frozen=True, slots=True)
class Rotate(Operation):
    """``tulle cluster rotate --force``."""

    host: int
    password: str

    def apply(self, world: World) -> None:
        world.rotate(self.host, self.password.encode())


@dataclass(frozen=True, slots=True)
class Revoke(Operation):
    """``tulle host revoke --force`` of another host."""

    host: int
    victim: int
    password: str

    def apply(self, world: World) -> None:
        world.revoke(self.host, self.victim, self.password.encode())


@dataclass(frozen=True, slots=True)
class Return(Operation):
    """A revoked host is launched again with a new key and the last password that it knew."""

    host: int

    def apply(self, world: World) -> None:
        if self.host in world.revoked:
            world.machines[self.host].rejoin_with_new_key()
            world.start(self.host)
