"""A node's runner with a fake kernel."""

from collections.abc import Callable
from typing import cast

from node.world import Member, World

from tulle.core.dns.names import Names
from tulle.core.ipam.addresses import Addresses
from tulle.core.kernel import Kernel
from tulle.core.node.runner import NodeRunner, now
from tulle.datapath.multicast.pruning import GroupTables
from tulle.datapath.sleeve.commands import PathCounters, PathId, SleeveCommand
from tulle.datapath.tables import ShortId, Tables


class FakeKernel:
    """Also its own data path with TAP device and multicast groups, sleeve and reannouncer."""

    def __init__(self) -> None:
        self.path = self.tap = self.groups = self.sleeve = self.end_to_end = self.reannouncer = self
        self.remove_on_close = False
        self.tables: list[Tables] = []
        self.group_tables: list[GroupTables] = []
        self.sent: list[bytes] = []
        self.orders: list[SleeveCommand] = []
        self.counts: dict[PathId, PathCounters] = {}
        self.waiting: list[bytes] = []

    def write(self, frame: bytes) -> None:
        self.sent.append(frame)

    def take_peer_use(self) -> dict[int, int]:
        return {}

    def drain_frames(self, take: Callable[[bytes], None]) -> None:
        waiting, self.waiting = self.waiting, []
        for frame in waiting:
            take(frame)

    def use_tables(self, tables: Tables) -> None:
        self.tables.append(tables)

    def hosts_are_back(self, since: float) -> None:
        pass

    def apply(self, tables: GroupTables) -> None:
        self.group_tables.append(tables)

    def do(self, order: SleeveCommand) -> None:
        self.orders.append(order)

    def changed_counts(self) -> dict[PathId, PathCounters]:
        return self.counts

    def needs_new_key(self) -> bool:
        return False

    def relayed(self) -> set[tuple[ShortId, ShortId]]:
        return set()


class Rig:
    """One node alone, which founds its range by itself, driven by a real runner."""

    def __init__(self) -> None:
        world = World()
        world.now = now()
        self.member: Member = world.add(1)
        self.kernel = FakeKernel()
        self.runner = NodeRunner(self.member.node, cast(Kernel, self.kernel))
        self.addresses = Addresses(self.runner)
        self.names = Names(self.runner)
        self.runner.pump()
