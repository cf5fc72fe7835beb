"""Scenarios: hosts are removed or leave.

``Rmpeer(a, b)`` lets host a take over the address ranges of host b, and ``Reset`` lets a host hand its ranges
over and leave. ``Crash`` kills a daemon, and ``End`` stops a container. ``Converge(90)`` gives the hosts 90
seconds to agree. With ``answered=False``, users' requests may still be waiting then.

A scenario needs no final check: after its last step, all faults end, and all hosts must agree.
"""

from ipaddress import IPv4Network

from tulle.sim.checks import AllGranted, Converge, Removed, SharedAreShown
from tulle.sim.operations import Crash, End, Heal, Partition, Reset, Rmpeer, Start
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings

SMALL = IPv4Network("10.32.0.0/26")


def _busy_cluster(plan: Plan, hosts: int) -> None:
    """Start a cluster with the address range ``SMALL``, and two containers on each host."""
    plan.cluster(Settings(hosts=hosts, universe=SMALL))
    plan.do(Converge())
    for host in plan.hosts:
        plan.launch(host)
        plan.launch(host)
    plan.do(Converge())


def _launches(plan: Plan, hosts: tuple[int, ...], times: int) -> None:
    for _ in range(times):
        plan.launch(plan.rng.choice(hosts))
        plan.wait(plan.rng.random() * 2)


def _empty(plan: Plan, victim: int) -> None:
    """Kill a daemon and stop its containers, so that its addresses are free, as ``Rmpeer(force=True)``
    requires.
    """
    plan.do(Crash(victim))
    for ident in plan.containers_on(victim):
        plan.do(End(victim, ident))


@scenario("rmpeer-across-a-partition")
def rmpeer_across_a_partition(plan: Plan) -> None:
    """Without force, rmpeer fails for a host that runs on the other side of a partition: no address is
    allocated twice.
    """
    _busy_cluster(plan, 5)
    hosts = plan.rng.sample(plan.hosts, 5)
    cut = plan.rng.randrange(1, 4)
    near, far = tuple(hosts[:cut]), tuple(hosts[cut:])
    plan.do(Partition((near, far)))
    for _ in range(4):
        plan.wait(plan.rng.random() * 20)
        here, there = plan.rng.sample((near, far), 2)
        plan.do(Rmpeer(plan.rng.choice(here), plan.rng.choice(there)))
        _launches(plan, tuple(plan.hosts), 5)
    plan.do(Heal())


@scenario("rmpeer-by-force")
def rmpeer_by_force(plan: Plan) -> None:
    """A host that still runs is removed by force, so addresses can be used twice. After the partition all
    hosts agree, and every such address is reported as a conflict.
    """
    _busy_cluster(plan, 4)
    alone = plan.some_host()
    others = tuple(host for host in plan.hosts if host != alone)
    plan.do(Partition(((alone,), others)))
    plan.wait(30 + plan.rng.random() * 60)
    plan.do(Rmpeer(plan.rng.choice(others), alone, force=True))
    _launches(plan, tuple(plan.hosts), 30)
    plan.do(Heal(), Converge(90, answered=False))
    plan.wait(70)
    plan.do(SharedAreShown())


def _cluster_without_one(plan: Plan) -> tuple[int, tuple[int, ...]]:
    """Start a cluster, kill one host's daemon and containers, and wait. Returns that host and the others."""
    _busy_cluster(plan, 4)
    victim = plan.some_host()
    others = tuple(host for host in plan.hosts if host != victim)
    _empty(plan, victim)
    plan.wait(3 + plan.rng.random() * 90)
    return victim, others


@scenario("rmpeer-by-two")
def rmpeer_by_two(plan: Plan) -> None:
    """Two hosts remove the same dead peer at the same time: its addresses have one owner afterwards."""
    victim, others = _cluster_without_one(plan)
    first, second = plan.rng.sample(others, 2)
    plan.do(Rmpeer(first, victim, force=True))
    plan.wait(plan.rng.choice((0.0, 0.001, 0.01, 1.0)))
    plan.do(Rmpeer(second, victim, force=True))
    _launches(plan, others, 20)
    plan.do(Removed(victim), Converge(90, answered=False))


@scenario("removed-peer-returns")
def removed_peer_returns(plan: Plan) -> None:
    """A host that was removed while its daemon did not run starts with its old disk: it gets new ranges."""
    victim, others = _cluster_without_one(plan)
    plan.do(Rmpeer(plan.rng.choice(others), victim, force=True))
    plan.wait(5)
    plan.do(Removed(victim))
    _launches(plan, others, 15)
    plan.do(Start(victim))
    _launches(plan, tuple(plan.hosts), 10)


@scenario("donation-in-flight")
def donation_in_flight(plan: Plan) -> None:
    """A host ends while it transfers addresses to another one, and is removed: no address has two owners."""
    _busy_cluster(plan, 3)
    # Host 1 owns about 21 addresses. It gets 22 containers in all, so it must ask another host for more. The
    # last eight start in quick succession, just before the crash.
    for _ in range(12):
        plan.launch(1)
        plan.wait(0.1)
    for _ in range(8):
        plan.launch(1)
        plan.wait(plan.rng.random() * 0.01)
    victim = plan.rng.choice((2, 3))
    _empty(plan, victim)
    plan.wait(3 + plan.rng.random() * 70)
    survivor = 2 if victim == 3 else 3
    plan.do(Rmpeer(survivor, victim, force=True))
    plan.wait(5)
    _launches(plan, (1, survivor), 10)
    plan.do(Converge(90, answered=False))


@scenario("two-leave-at-once")
def two_leave_at_once(plan: Plan) -> None:
    """Two hosts leave at the same time, and may give their ranges to each other: afterwards the remaining
    hosts own the complete range.
    """
    _leave_concurrently(plan, plan.rng.randrange(3, 6), 2)


@scenario("most-leave-at-once")
def most_leave_at_once(plan: Plan) -> None:
    """Three or four of six hosts leave at the same time: the remaining hosts own the complete range."""
    _leave_concurrently(plan, 6, plan.rng.choice((3, 4)))


def _leave_concurrently(plan: Plan, size: int, count: int) -> None:
    _busy_cluster(plan, size)
    gone = plan.rng.sample(plan.hosts, count)
    for host in gone:
        plan.do(Reset(host))
        plan.wait(plan.rng.choice((0.0, 0.001, 0.003, 0.01, 0.1)))
    plan.wait(10)
    rest = [host for host in plan.hosts if host not in gone]
    # Fill the range, but for its first and last address and the remaining hosts' two containers each.
    for _ in range(SMALL.num_addresses - 2 - 2 * len(rest)):
        plan.launch(plan.rng.choice(rest))
    plan.do(Converge(90), AllGranted())
