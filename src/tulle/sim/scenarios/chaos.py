"""Scenarios: random faults at any moment.

Each scenario draws its steps from some of the lists below, such as ``NETWORK`` and ``DAEMONS``.
"""

from collections.abc import Callable
from ipaddress import IPv4Interface, IPv4Network

from tulle.sim.checks import MergeLaws
from tulle.sim.operations import (
    Block,
    BreakLinks,
    Clock,
    Connect,
    Crash,
    DiskFull,
    Filter,
    Forget,
    Heal,
    Operation,
    Partition,
    Reset,
    RestartRouter,
    Rmpeer,
    Snapshot,
    Stall,
    Start,
    Weather,
)
from tulle.sim.paths import Quality
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.scenarios.routers import some_sites
from tulle.sim.settings import Settings

Chance = Callable[[Plan, int], Operation]
"""Makes a random fault or repair for a host. An entry that is listed twice is twice as likely."""

QUALITIES = (
    Quality(latency=0.002, spread=0.004),
    Quality(latency=0.02, spread=0.02, loss=0.02, duplicate=0.01, reorder=0.05),
    Quality(latency=0.15, spread=0.1, loss=0.1, duplicate=0.05, reorder=0.2),
)


def _other(plan: Plan, host: int) -> int:
    return plan.rng.choice([candidate for candidate in plan.hosts if candidate != host])


NETWORK: tuple[Chance, ...] = (
    lambda plan, host: Partition(plan.split(plan.rng.choice((2, 2, 3)))),
    lambda plan, host: Heal(),
    lambda plan, host: Block(host, _other(plan, host)),
    lambda plan, host: BreakLinks(host, _other(plan, host)),
    lambda plan, host: Weather(plan.rng.choice(QUALITIES)),  # the latency and loss of all paths
)
DAEMONS: tuple[Chance, ...] = (
    lambda plan, host: Crash(host, power=plan.rng.random() < 0.3),
    lambda plan, host: Start(host),
    lambda plan, host: Start(host),
    lambda plan, host: Stall(host, plan.rng.choice((0.3, 3.0, 30.0))),
    lambda plan, host: Clock(host, offset=plan.rng.choice((-86400.0, -1000.0, 0.0, 3600.0))),
)
DISKS: tuple[Chance, ...] = (
    lambda plan, host: Start(host, "lost"),  # an empty disk, and a new peer ID
    lambda plan, host: DiskFull(host, full=plan.rng.random() < 0.5),
)
OPERATORS: tuple[Chance, ...] = (
    lambda plan, host: Connect(host, (_other(plan, host),)),
    lambda plan, host: Forget(host, (_other(plan, host),)),
)
DISASTERS: tuple[Chance, ...] = (
    lambda plan, host: Reset(host),
    lambda plan, host: Reset(host, force=True),
    lambda plan, host: Rmpeer(host, _other(plan, host)),
    lambda plan, host: Rmpeer(host, _other(plan, host), force=True),
    lambda plan, host: Snapshot(host),
    lambda plan, host: Start(host, "old"),  # from the snapshot
    lambda plan, host: Start(host, "wiped"),  # an empty disk, but the same peer ID
)
MIDDLEBOXES: tuple[Chance, ...] = (
    # A firewall drops the kernel's tunnels, and with ``datagrams`` all UDP.
    lambda plan, host: Filter(host, _other(plan, host), datagrams=plan.rng.random() < 0.3),
    lambda plan, host: RestartRouter(plan.rng.randrange(len(plan.settings.sites)) + 1),
)


def _some_address(plan: Plan) -> IPv4Interface | None:
    """In one of five cases a fixed address, which other containers may request too; else None."""
    if plan.rng.random() < 0.8:
        return None
    universe = plan.settings.universe  # the address range
    address = int(universe.network_address) + plan.rng.randrange(1, 25)
    return IPv4Interface((address, universe.prefixlen))


def _some_cluster(plan: Plan) -> None:
    """Start 2 to 6 hosts. One in ten clusters simulates every frame of the daemons, which is slow."""
    size = plan.rng.randrange(2, 7)
    universe = IPv4Network(plan.rng.choice(("10.32.0.0/27", "10.32.0.0/24", "10.32.0.0/16")))
    frames = plan.rng.random() < 0.1
    plan.cluster(Settings(hosts=size, universe=universe, quorum_of=size, start_spread=3.0, frames=frames))


def _play(plan: Plan, chances: tuple[Chance, ...], steps: int) -> None:
    """Add random steps: 35 % start a container, 15 % stop one, and the rest come from ``chances``."""
    for _ in range(steps):
        plan.wait(plan.rng.expovariate(1.0) * plan.rng.choice((0.05, 1.0, 8.0)))
        host = plan.some_host()
        what = plan.rng.random()
        if plan.rng.random() < 0.1:
            plan.do(MergeLaws())  # checks that the order of merges does not matter
        if what < 0.35:
            plan.launch(host, plan.rng.choice(("web", "db", "")), _some_address(plan))
        elif what < 0.5:
            plan.end_some()
        else:
            plan.do(plan.rng.choice(chances)(plan, host))


@scenario("chaos")
def chaos(plan: Plan) -> None:
    """Random partitions, one-way blocks, loss, crashes, stalls and wrong clocks: no address is used twice, no
    range has two owners, nothing acknowledged is lost, and at the end all hosts agree.
    """
    _some_cluster(plan)
    _play(plan, (*NETWORK, *DAEMONS, *OPERATORS), 60)


@scenario("chaos-of-disks")
def chaos_of_disks(plan: Plan) -> None:
    """Like chaos, also with full disks, and hosts that lose their disk and start again with a new name."""
    _some_cluster(plan)
    _play(plan, (*NETWORK, *DAEMONS, *DISKS), 50)


@scenario("disaster")
def disaster(plan: Plan) -> None:
    """Like chaos, also with restored backups, reused names and hosts that are removed by force while they
    run. Then addresses can be used twice, but all hosts continue to work and agree at the end.
    """
    _some_cluster(plan)
    _play(plan, (*NETWORK, *DAEMONS, *DISKS, *DISASTERS), 60)


@scenario("chaos-behind-routers")
def chaos_behind_routers(plan: Plan) -> None:
    """Like chaos, with hosts behind NAT, routers that restart, and firewalls that block tunnels or all
    UDP."""
    size = plan.rng.randrange(3, 6)
    sites = some_sites(plan, range(plan.rng.choice((2, 3)), size + 1))
    frames = plan.rng.random() < 0.1
    plan.cluster(
        Settings(hosts=size, quorum_of=size, start_spread=3.0, frames=frames, sleeve=True, sites=sites)
    )
    _play(plan, (*NETWORK, *DAEMONS, *MIDDLEBOXES), 40)
