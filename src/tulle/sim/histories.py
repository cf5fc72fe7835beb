"""Random histories: clusters of 3 to 50 hosts in sites, with overlapping failures, under a ``Monitor``."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from random import Random

from tulle.mesh.config import FULL_MESH_LIMIT
from tulle.sim.monitor import Monitor
from tulle.sim.nat import Kind
from tulle.sim.operations import (
    CpuDelay,
    Crash,
    CutLinks,
    Filter,
    Heal,
    Partition,
    RestartRouter,
    Stall,
    Start,
    Traffic,
)
from tulle.sim.plan import Plan, Step
from tulle.sim.settings import Settings, Site
from tulle.sim.world import World

FORMED_AT = 40.0
"""The second at which a history begins. By then, the links that only the start needed are closed."""
_SIZES = {range(3, 9): 12, range(9, 17): 12, range(17, 25): 5, range(25, 51): 1}
"""With their weights. Small clusters find more bugs per CPU second."""
_PAUSES = (0.5, 2.0, 7.0, 7.0, 7.0, 12.0, 12.0, 30.0, 65.0)
_DOWNTIMES = (1.0, 3.0, 12.0, 30.0, 90.0)
_HOUR = 3600.0


@dataclass(frozen=True, slots=True)
class History:
    """At ``end``, all failures end, but the hosts that are ``gone`` are not started again."""

    seed: int
    settings: Settings
    steps: Sequence[Step]
    end: float
    gone: frozenset[int] = frozenset()

    def new_world(self, logged: bool = False) -> World:
        return World(self.settings, f"history/{self.seed}", logged)

    def play(self, world: World, until: float = math.inf) -> None:
        """Run the history in a new world, at least ``until`` this second. Raises Violation."""
        monitor = form_cluster(world)
        for step in self.steps:
            monitor.run(step.at - world.clock.mono)
            world.log.add(None, str(step.do))
            step.do.apply(world)
        monitor.run(min(self.end, until) - world.clock.mono)
        if until >= self.end:
            self.recover(world, monitor)

    def recover(self, world: World, monitor: Monitor) -> None:
        world.log.add(None, "all failures end")
        Heal().apply(world)
        for host in sorted(world.machines.keys() - self.gone):
            for operation in (CpuDelay(host, 0), Stall(host, 0), Start(host)):
                operation.apply(world)
        monitor.await_agreement()
        world.traffic.clear()
        monitor.await_idle_cost()


def form_cluster(world: World) -> Monitor:
    """Start all hosts, each with a container, and advance the time to ``FORMED_AT``."""
    for number in world.machines:
        world.start(number)
        world.clock.run_until(world.clock.mono + 0.1)
    for number, machine in world.machines.items():
        machine.launch(f"web{number}", f"web{number}")
    world.clock.run_until(FORMED_AT - 2)
    monitor = Monitor(world)
    monitor.run(2)
    return monitor


def random_history(seed: int) -> History:
    plan = Plan(Random(f"history/{seed}/plan"))
    rng = plan.rng
    plan.settings, plan.now = _random_settings(rng), FORMED_AT
    for hosts in (plan.hosts, plan.hosts, _some_site(plan)):
        if len(hosts) > 1 and rng.random() < 0.7:
            plan.do(Traffic(*rng.sample(hosts, 2)))
    plan.wait(8)
    gone: dict[int, float] = {}
    for _ in range(rng.randint(2, 7)):
        if rng.random() < 0.1 and len(gone) < max(1, len(plan.hosts) // 10):
            host = rng.choice((1, plan.some_host()))
            gone.setdefault(host, plan.now)
            plan.do(Crash(host, power=True))
        else:
            rng.choices(list(_FAILURES), list(_FAILURES.values()))[0](plan)
        plan.launch(plan.some_host())
        plan.wait(rng.choice(_PAUSES))
    if rng.random() < 1 / len(plan.hosts) ** 1.5:  # an hour costs seconds of CPU time for each host
        _partition(plan)
        plan.wait(rng.choice((1.25, 1.25, 2.5)) * _HOUR)
    end = plan.now + 10
    steps = [
        step
        for step in plan.steps
        if step.at < (gone.get(step.do.host, end) if isinstance(step.do, Start) else end)
    ]
    return History(seed, plan.settings, steps, end, frozenset(gone))


def _random_settings(rng: Random) -> Settings:
    size = rng.choice(rng.choices(list(_SIZES), list(_SIZES.values()))[0])
    others = rng.sample(range(2, size + 1), size - 1)
    nat_share = rng.choice((0.0, 0.5, 1.0))
    sites = []
    for number in range(1, rng.randint(1, 4) + 1):
        count = rng.choice((1, 2, 3, 3, size // 3))
        hosts, others = tuple(sorted(others[:count])), others[count:]
        if hosts and rng.random() < nat_share:
            subnet = f"192.168.{rng.choice((0, 0, number))}.0/24"
            sites.append(Site(hosts, rng.choice(list(Kind)), hairpin=rng.random() < 0.5, subnet=subnet))
        elif hosts:
            sites.append(Site(hosts, None, subnet=f"198.18.{number}.0/24"))
    transport = rng.choice(("fastdp", "wireguard", "sleeve"))
    return Settings(
        hosts=size,
        universe=IPv4Network("10.32.0.0/16"),
        targets=1,
        seeds=tuple(range(1, size + 1)),
        password=None if transport == "fastdp" else b"password",
        frames=True,
        sleeve=True,
        sites=(Site((1, *sorted(others)), None, subnet="198.18.0.0/24"), *sites),
        full_mesh_limit=rng.choice((FULL_MESH_LIMIT, 5, 5)),
        wireguard=transport == "wireguard",
    )


def _some_site(plan: Plan) -> tuple[int, ...]:
    return plan.rng.choice(plan.settings.sites).hosts


def _after_downtime(plan: Plan) -> float:
    return plan.now + plan.rng.choice(_DOWNTIMES)


def _cut_off_site(plan: Plan) -> None:
    plan.do(Partition((_some_site(plan),)))


def _partition(plan: Plan) -> None:
    """Failures need not follow subnets."""
    few = tuple(sorted(plan.rng.sample(plan.hosts, min(3, len(plan.hosts) - 1))))
    plan.do(Partition(plan.rng.choice(((few,), plan.split(2), plan.split(3)))))


def _cut_links(plan: Plan) -> None:
    host, *others = plan.rng.sample(plan.hosts, plan.rng.randint(2, len(plan.hosts) // 2 + 1))
    plan.do(CutLinks((host,), tuple(sorted(others))))


def _cut_between_sites(plan: Plan) -> None:
    plan.do(CutLinks(*(site.hosts for site in plan.rng.sample(plan.settings.sites, 2))))


def _filter_udp(plan: Plan) -> None:
    one, other = plan.rng.sample(plan.hosts, 2)
    plan.do(Filter(one, other, datagrams=plan.rng.random() < 0.5))


def _heal(plan: Plan) -> None:
    plan.do(Heal())


def _restart_host(plan: Plan) -> None:
    host = plan.some_host()
    plan.do(Crash(host, power=plan.rng.random() < 0.4))
    plan.at(_after_downtime(plan), Start(host))


def _boot_site_without_uplink(plan: Plan) -> None:
    site = _some_site(plan)
    plan.do(Partition((site,)), *(Crash(host, power=True) for host in site))
    plan.now = _after_downtime(plan)
    for host in site:
        plan.do(Start(host))
        plan.launch(host)
        plan.wait(plan.rng.choice((0.0, 0.5, 2.0)))


def _hang(plan: Plan) -> None:
    plan.do(Stall(plan.some_host(), plan.rng.choice(_DOWNTIMES)))


def _overload(plan: Plan) -> None:
    delay, until = plan.rng.choice((0.02, 0.1, 0.3)), plan.now + plan.rng.choice((15, 60))
    for host in plan.rng.choice(((plan.some_host(),), _some_site(plan))):
        plan.do(CpuDelay(host, delay))
        plan.at(until, CpuDelay(host, 0))


def _restart_router(plan: Plan) -> None:
    if with_nat := [number for number, site in enumerate(plan.settings.sites, 1) if site.kind]:
        plan.do(RestartRouter(plan.rng.choice(with_nat)))


_FAILURES = {
    _cut_off_site: 4,
    _partition: 2,
    _cut_links: 2,
    _cut_between_sites: 1,
    _filter_udp: 1,
    _heal: 3,
    _restart_host: 4,
    _boot_site_without_uplink: 2,
    _hang: 2,
    _overload: 1,
    _restart_router: 1,
}
"""With their weights."""
