"""Scenarios: NAT and firewalls between hosts.

Two hosts *meet* if they exchange frames without a relay. ``Meet(pairs, seconds)`` checks that.
``Converge(seconds)`` checks that all hosts get the same state in that time. ``Filter`` blocks the kernel's
tunnels between two hosts, and with ``datagrams`` all UDP.
"""

from itertools import combinations

from tulle.sim.checks import AllGranted, Converge, FramesPass, Meet, NoErrors
from tulle.sim.nat import Kind, can_meet
from tulle.sim.operations import Filter, Heal, RestartRouter
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings, Site

Pairs = tuple[tuple[int, int], ...]


def some_sites(plan: Plan, hosts: range) -> tuple[Site, ...]:
    """Put these hosts behind routers, one or two behind each."""
    sites, rest = [], list(hosts)
    while rest:
        size = plan.rng.choice((1, 1, 2))
        here, rest = tuple(rest[:size]), rest[size:]
        lifetime = plan.rng.choice((20.0, 30.0, 120.0))  # seconds until an idle NAT mapping expires
        kind = plan.rng.choice(tuple(Kind))
        sites.append(Site(here, kind, lifetime, hairpin=plan.rng.random() < 0.5))
    return tuple(sites)


def who_meet(settings: Settings) -> Pairs:
    """The pairs of hosts whose routers allow datagrams between them."""
    home = {host: site for site in settings.sites for host in site.hosts}

    def can_exchange(first: int, other: int) -> bool:
        here, there = home.get(first), home.get(other)
        if here is None or there is None or here.kind is None or there.kind is None:
            return True  # one of them is not behind NAT
        return here is there or can_meet(here.kind, there.kind)

    return tuple(pair for pair in combinations(range(1, settings.hosts + 1), 2) if can_exchange(*pair))


def _cluster(plan: Plan) -> Pairs:
    """Start one host without NAT, to which all connect, and three to five hosts behind NAT.

    Returns the pairs of hosts that can meet.
    """
    size = plan.rng.randrange(4, 7)
    settings = Settings(hosts=size, targets=1, sleeve=True, sites=some_sites(plan, range(2, size + 1)))
    plan.cluster(settings)
    for host in plan.hosts:
        plan.launch(host, hostname="all")
    plan.do(Converge(90), AllGranted(), FramesPass())
    return who_meet(settings)


@scenario("behind-routers")
def behind_routers(plan: Plan) -> None:
    """Hosts behind all types of NAT routers connect to one public host. If two routers allow it, their hosts
    exchange frames directly after at most 20 seconds, the others over relays.
    """
    pairs = _cluster(plan)
    plan.do(Meet(pairs))
    for _ in range(8):
        plan.wait(15)
        plan.do(FramesPass(), Meet(pairs, 0))
    plan.do(Converge(), NoErrors())


@scenario("router-restarts")
def router_restarts(plan: Plan) -> None:
    """NAT routers restart and lose all mappings: frames between all hosts pass again within ten seconds, and
    directly within 30, where that is possible.
    """
    pairs = _cluster(plan)
    plan.do(Meet(pairs))
    sites = len(plan.settings.sites)
    for _ in range(3):
        plan.wait(plan.rng.random() * 40)
        plan.do(*(RestartRouter(site) for site in plan.rng.sample(range(1, sites + 1), 1 + sites // 2)))
        plan.wait(10)
        plan.do(FramesPass(), Meet(pairs, 30))
    plan.do(Converge())


@scenario("tunnels-blocked")
def tunnels_blocked(plan: Plan) -> None:
    """If a firewall blocks tunnels between hosts, frames use the sleeve after at most four seconds. If it
    blocks all UDP, other hosts forward them. Without the firewall, they use the fastest path again.
    """
    plan.cluster(Settings(hosts=plan.rng.randrange(3, 6), sleeve=True, frames=True))
    plan.launch(1)
    plan.do(Converge(), FramesPass())
    pairs = list(combinations(plan.hosts, 2))
    barred = plan.rng.sample(pairs, plan.rng.randrange(1, len(pairs)))
    plan.do(*(Filter(*pair) for pair in barred))
    plan.wait(4)
    plan.do(FramesPass(), Meet(tuple(pairs), 0))
    first, other = plan.rng.choice(barred)
    plan.do(Filter(first, other, datagrams=True))
    plan.wait(4)
    plan.do(FramesPass(), Converge(90), Heal())
    plan.wait(4)
    plan.do(FramesPass(), Meet(tuple(pairs), 60), Converge(90))
