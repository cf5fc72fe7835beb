"""Scenarios: network partitions.

``Converge(90)`` checks that the hosts that can reach each other agree within 90 seconds.
"""

from itertools import pairwise

from tulle.sim.checks import AllGranted, Converge, FramesPass, NoErrors, Resolves
from tulle.sim.operations import Block, Heal, Partition
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings

Groups = tuple[tuple[int, ...], ...]

PROVIDED = 12.0
"""Seconds in which hosts without address ranges get some from other hosts, even if a request is lost."""


def set_partitions(hosts: tuple[int, ...]) -> list[Groups]:
    """All ways to split the hosts into groups: 15 for four hosts."""
    if not hosts:
        return [()]
    first, rest = hosts[0], hosts[1:]
    found: list[Groups] = []
    for groups in set_partitions(rest):
        found.append(((first,), *groups))
        for position, group in enumerate(groups):
            found.append((*groups[:position], (first, *group), *groups[position + 1 :]))
    return found


@scenario("every-partition-of-four")
def every_partition_of_four(plan: Plan) -> None:
    """In each of the 15 possible partitions of four hosts, every host starts containers with names, and
    resolves the names on all hosts that it can reach. After the partition, every host has all names.
    """
    plan.cluster(Settings(hosts=4))
    plan.do(Converge())
    for host in plan.hosts:
        plan.launch(host, "first")
    plan.do(Converge())
    shapes = set_partitions(tuple(plan.hosts))
    plan.rng.shuffle(shapes)
    for number, groups in enumerate(shapes, 1):
        plan.do(Partition(groups))
        plan.wait(plan.rng.random() * 6)
        for host in plan.hosts:
            plan.launch(host, f"n{number}")
        plan.do(AllGranted(), Converge(90))
        for group in groups:
            plan.do(Resolves(f"n{number}", len(group), group))
        plan.wait(plan.rng.random() * 20)
        plan.do(Heal(), Converge(90), Resolves(f"n{number}", 4), Resolves("first", 4))


@scenario("flapping-partition")
def flapping_partition(plan: Plan) -> None:
    """The network is partitioned for two seconds every four seconds, while 100 containers start: all of them
    get an address, and no address is used twice.
    """
    plan.cluster(Settings(hosts=5))
    plan.do(Converge())
    plan.launch(1)
    plan.do(Converge())
    begin = plan.now
    for _ in range(15):
        plan.do(Partition(plan.split(plan.rng.choice((2, 2, 3)))))
        plan.wait(2)
        plan.do(Heal())
        plan.wait(2)
    end = plan.now
    for moment in sorted(plan.rng.uniform(begin, end) for _ in range(100)):
        plan.now = moment
        plan.launch(plan.some_host())
    plan.now = end
    plan.do(AllGranted(), NoErrors())


@scenario("one-of-five-alone")
def one_of_five_alone(plan: Plan) -> None:
    """A host that is disconnected from four others still starts and ends containers, even if it never had any
    before, also with chosen addresses of its range and in new subnets. Afterwards all hosts know all changes.
    """
    plan.cluster(Settings(hosts=5))
    plan.launch(plan.some_host(), "before")
    plan.do(Converge(), AllGranted())
    plan.wait(PROVIDED)
    alone = plan.some_host()
    others = tuple(host for host in plan.hosts if host != alone)
    plan.do(Partition(((alone,), others)))
    plan.wait(plan.rng.random() * 90)
    for number in range(20):
        plan.launch(alone, f"alone{number}")
        plan.launch_chosen(alone, f"chosen{number}")
        if number % 2:
            plan.launch_chosen(alone, f"apart{number}", apart=True)
        plan.launch(plan.rng.choice(others), f"others{number}")
        plan.wait(plan.rng.random())
    plan.end_some()
    plan.do(Converge(90), AllGranted(local=0.9))  # at least 90% of the allocations need no message
    plan.do(Heal(), Converge(90), NoErrors())


@scenario("two-families")
def two_families(plan: Plan) -> None:
    """Some hosts have IPv4, some IPv6 and some both. The network is partitioned for one family or both: all
    hosts with any path between them reach each other, over the other family or over relays."""
    size = plan.rng.randrange(4, 8)
    # The IP versions of each host; "46" is both.
    families = {1: "46"} | {host: plan.rng.choice(("4", "6", "46")) for host in range(2, size + 1)}
    only_ipv6 = tuple(host for host, family in families.items() if family == "6")
    dual_stack = tuple(host for host, family in families.items() if family == "46")
    frames, sleeve = plan.rng.random() < 0.3, plan.rng.random() < 0.3
    plan.cluster(Settings(hosts=size, ipv6=only_ipv6, both=dual_stack, frames=frames, sleeve=sleeve))
    for host in plan.hosts:
        plan.launch(host, "all")
    plan.do(Converge(90), AllGranted(), Resolves("all", size))
    for _ in range(4):
        plan.do(Partition(plan.split(), plan.rng.choice(("4", "6", "46"))))
        plan.wait(plan.rng.random() * 40)
        plan.do(Converge(90))
        if plan.rng.random() < 0.5:
            plan.do(Heal())
            plan.wait(plan.rng.random() * 40)
    plan.do(Heal(), Converge(90), FramesPass(), Resolves("all", size), NoErrors())


@scenario("partly-connected")
def partly_connected(plan: Plan) -> None:
    """Most pairs of hosts cannot reach each other: other hosts forward their frames and messages."""
    size = plan.rng.randrange(4, 9)
    plan.cluster(Settings(hosts=size))
    order = list(plan.hosts)
    plan.rng.shuffle(order)
    kept = {frozenset(pair) for pair in pairwise(order)}  # an unblocked chain keeps all hosts connected
    for first in plan.hosts:
        for other in plan.hosts:
            if first < other and frozenset((first, other)) not in kept and plan.rng.random() < 0.7:
                plan.do(Block(first, other), Block(other, first))
    for host in plan.hosts:
        plan.launch(host, "everywhere")
    plan.do(Converge(120), Resolves("everywhere", size))
