"""Scenarios: IPAM bootstrap and allocation.

With ``targets=0``, a host dials only the hosts that ``Connect`` gives it. A container with ``named=False``
gets no DNS name. ``plan.launch`` starts a container, and ``Start`` a daemon. ``plan.now`` is the time of the
next step, and may be set back to make steps overlap.

A scenario needs no final check: after its last step, all faults end, and all hosts must agree.
"""

from ipaddress import IPv4Network

from tulle.sim.checks import AllGranted, Converge, NoErrors
from tulle.sim.operations import BreakLinks, Connect, Crash, Heal, Partition, Start
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings


@scenario("first-division")
def first_division(plan: Plan) -> None:
    """Hosts start, crash and are disconnected while they first divide the address range: it is divided
    once."""
    size = plan.rng.randrange(2, 7)
    if plan.rng.random() < 0.5:  # the hosts start in a partition
        plan.settings = Settings(hosts=size)  # ``split`` needs the hosts before ``cluster`` sets them
        plan.do(Partition(plan.split()))
    plan.cluster(Settings(hosts=size, quorum_of=size, start_spread=plan.rng.choice((0.05, 5.0))))
    all_started_at = plan.now
    for host in plan.hosts:  # most hosts launch a container while the daemons start, or just after that
        if plan.rng.random() < 0.7:
            plan.now = plan.rng.random() * (all_started_at + 1)
            plan.launch(host)
    plan.now = all_started_at
    for _ in range(plan.rng.randrange(8)):
        plan.wait(plan.rng.random() * 4)
        host = plan.some_host()
        plan.do(
            plan.rng.choice(
                (
                    Partition(plan.split()),
                    Heal(),
                    Crash(host, power=plan.rng.random() < 0.3),
                    Start(host),
                    BreakLinks(host, plan.some_host()),
                )
            )
        )
        plan.launch(plan.some_host())


@scenario("local-allocation")
def local_allocation(plan: Plan) -> None:
    """At least 99 % of 10,000 allocations are answered immediately, without a message to another host."""
    plan.cluster(Settings(hosts=5, universe=IPv4Network("10.32.0.0/16")))
    plan.do(Converge())
    plan.launch(1)
    plan.do(Converge(), AllGranted())
    for _ in range(10_000):
        plan.launch(plan.some_host(), named=False)
        plan.wait(0.002)
    plan.do(AllGranted(local=0.99), NoErrors())


@scenario("full-range")
def full_range(plan: Plan) -> None:
    """If the range is nearly full, hosts request addresses from each other, and all addresses can be used."""
    plan.cluster(Settings(hosts=4, universe=IPv4Network("10.32.0.0/26")))
    plan.do(Converge())
    for _ in range(62):  # all usable addresses of the /26
        plan.launch(plan.some_host())
        plan.wait(plan.rng.random() * 0.5)
    plan.wait(30)
    plan.do(Converge(90), AllGranted(), NoErrors())


@scenario("first-addresses-at-once")
def first_addresses_at_once(plan: Plan) -> None:
    """Hosts that were launched with the address of one of them, in any order, start containers at once: the
    address range is divided once."""
    plan.settings = Settings(hosts=plan.rng.randrange(3, 9), targets=0)
    first, spread = plan.some_host(), plan.rng.choice((0.05, 0.5, 5.0))
    for host in plan.hosts:
        if host != first:
            plan.do(Connect(host, (first,)))
    for host in plan.hosts:
        plan.now = plan.rng.random() * spread
        plan.do(Start(host))
        plan.wait(plan.rng.random() * plan.rng.choice((0.01, 0.1, 1.0)))
        plan.launch(host)
    plan.now = spread + 1
    plan.do(Converge(), AllGranted(), NoErrors())


@scenario("joining-weave-net")
def joining_weave_net(plan: Plan) -> None:
    """Hosts are launched with the address of a Weave Net router, and perhaps of others. The router was
    given none and divides the address range alone, even if it starts last: it is divided once."""
    size = plan.rng.randrange(3, 6)
    first = plan.some_host()
    password = plan.rng.choice((b"secret", None))
    universe = IPv4Network("10.32.0.0/27")
    plan.settings = Settings(hosts=size, targets=0, universe=universe, password=password, weave_net=(first,))
    variant = plan.rng.choice(("first", "earlier", "others", "all"))
    order = [first, *plan.rng.sample([host for host in plan.hosts if host != first], size - 1)]
    for position, host in enumerate(order[1:], 1):
        targets_by_variant = {
            "first": order[:1],
            "earlier": order[:position],
            "others": [other for other in order if other != host],
            "all": order,
        }
        plan.do(Connect(host, tuple(targets_by_variant[variant])))
    spread = plan.rng.choice((0.05, 0.5, 5.0, 15.0))
    for host in order:
        plan.now = plan.rng.random() * spread
        plan.do(Start(host))
        plan.wait(plan.rng.random() * plan.rng.choice((0.01, 0.1, 1.0)))
        plan.launch(host)
    plan.now = spread + 1
    plan.do(Converge(), AllGranted(), NoErrors())
