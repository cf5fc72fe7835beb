"""Scenarios: daemons stop and restart.

``Crash`` kills a daemon, and ``Stall`` suspends it; its kernel keeps forwarding unless the ``power`` goes
off. ``plan.launch`` starts a container, and ``plan.end_some`` stops one.
"""

from itertools import combinations

from tulle.sim.checks import AllGranted, Converge, FramesPass, KnownToForward, NoVotes
from tulle.sim.operations import Block, Crash, Filter, Heal, Partition, Stall, Start, Weather
from tulle.sim.paths import Quality
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings


@scenario("daemon-killed")
def daemon_killed(plan: Plan) -> None:
    """While a daemon is killed or suspended, frames still pass between all hosts, and the others start
    containers without delay. After its restart it has its old state.
    """
    plan.cluster(Settings(hosts=4, frames=True))
    plan.do(Converge())
    for host in plan.hosts:
        plan.launch(host)
    plan.do(Converge(), FramesPass(), AllGranted())
    for victim in plan.hosts:
        others = [host for host in plan.hosts if host != victim]
        plan.do(Crash(victim) if plan.rng.random() < 0.5 else Stall(victim, 8))
        for _ in range(6):
            plan.wait(plan.rng.random() * 2)
            plan.launch(plan.rng.choice(others))
            plan.do(FramesPass())
        plan.do(AllGranted(local=0.9), Start(victim))
        plan.wait(9)
        plan.do(Converge(90))


@scenario("restarts-beside-a-dead-daemon")
def restarts_beside_a_dead_daemon(plan: Plan) -> None:
    """A daemon dies for good, and others are restarted shortly before or after: frames and broadcasts still
    pass between the containers of all hosts.
    """
    plan.cluster(Settings(hosts=plan.rng.choice((3, 4, 5)), frames=True))
    plan.do(Converge())
    for host in plan.hosts:
        plan.launch(host)
    plan.do(Converge())
    plan.wait(3)
    dead = plan.some_host()
    begin = plan.now
    plan.at(begin + plan.rng.random() * 2, Crash(dead))
    others = [host for host in plan.hosts if host != dead]
    for host in plan.rng.sample(others, plan.rng.randint(1, len(others))):
        for _ in range(plan.rng.choice((1, 2))):
            down = begin + plan.rng.random() * 4
            plan.at(down, Crash(host))
            plan.at(down + 0.3 + plan.rng.random() * 2, Start(host))
    plan.wait(20)
    plan.do(FramesPass(broadcasts=True), KnownToForward(dead))


@scenario("reboots-beside-a-dead-daemon")
def reboots_beside_a_dead_daemon(plan: Plan) -> None:
    """A daemon dies for good. Before or after that, another host reboots or restarts its daemon, and may need
    a relay to the dead daemon's host: frames and broadcasts still pass between the containers of all hosts.
    """
    plan.cluster(Settings(hosts=plan.rng.choice((3, 4, 5)), frames=True))
    plan.do(Converge())
    for host in plan.hosts:
        plan.launch(host)
    plan.do(Converge())
    plan.wait(3)
    dead, victim = plan.rng.sample(plan.hosts, 2)
    if plan.rng.random() < 0.5:
        plan.do(Filter(dead, victim))
        plan.wait(6)
    down = Crash(victim, power=plan.rng.random() < 0.7)
    if plan.rng.random() < 0.3:
        plan.do(down)
        plan.wait(plan.rng.random() * 30)
        plan.do(Crash(dead))
    else:
        plan.do(Crash(dead))
        plan.wait(plan.rng.choice((5, 30, 300)))
        plan.do(FramesPass(broadcasts=True), down)
    plan.wait(plan.rng.choice((1, 20, 200)))
    plan.do(Start(victim))
    plan.wait(20)
    plan.do(FramesPass(broadcasts=True))
    plan.wait(300)
    plan.do(FramesPass(broadcasts=True))


@scenario("relay-without-a-daemon")
def relay_without_a_daemon(plan: Plan) -> None:
    """Some hosts reach each other only over relays. The daemon of one host dies: frames and broadcasts still
    pass between the containers of all hosts, and frames also after another daemon was restarted.
    """
    plan.cluster(Settings(hosts=plan.rng.randrange(4, 7), frames=True))
    plan.do(Converge())
    order = plan.rng.sample(plan.hosts, len(plan.hosts))
    # A random spanning tree stays unblocked, so all hosts remain connected.
    kept = set()
    for place in range(1, len(order)):
        parent = plan.rng.choice(order[:place])
        kept.add(frozenset((order[place], parent)))
    for pair in combinations(plan.hosts, 2):
        if frozenset(pair) not in kept and plan.rng.random() < 0.5:
            plan.do(Block(*pair), Block(*reversed(pair)))
    plan.wait(15)
    plan.do(FramesPass(broadcasts=True))
    dead, other = plan.rng.sample(plan.hosts, 2)
    plan.do(Crash(dead))
    plan.wait(20)
    plan.do(FramesPass(broadcasts=True), Crash(other))
    plan.wait(plan.rng.random() * 20)
    plan.do(Start(other))
    plan.wait(20)
    plan.do(FramesPass())


@scenario("no-votes-after-the-first")
def no_votes_after_the_first(plan: Plan) -> None:
    """After the IPAM bootstrap, no more messages of its vote are sent during an hour of changes."""
    plan.cluster(Settings(hosts=5, audit=True))
    plan.do(Converge())
    plan.launch(1)
    plan.do(Converge(), NoVotes(reset=True))
    for _ in range(120):
        plan.wait(plan.rng.random() * 60)
        host = plan.some_host()
        what = plan.rng.random()
        if what < 0.4:
            plan.launch(host, named=False)
        elif what < 0.6:
            plan.end_some()
        elif what < 0.75:
            plan.do(Crash(host))
            plan.at(plan.now + 5, Start(host))
        elif what < 0.9:
            plan.do(Partition(plan.split()))
        else:
            plan.do(Heal())
    plan.do(NoVotes())


@scenario("any-size")
def any_size(plan: Plan) -> None:
    """From 1 to 20 hosts that start at the same time agree within ten seconds, without any setting for the
    size of the cluster.
    """
    plan.cluster(Settings(hosts=plan.rng.choice((1, 2, 3, 5, 10, 20)), targets=1))
    plan.do(Converge(10))
    for host in plan.hosts:
        plan.launch(host)
    plan.do(Converge(10), AllGranted())


@scenario("way-over-another")
def way_over_another(plan: Plan) -> None:
    """If two hosts can no longer reach each other, other hosts forward their frames after at most four
    seconds. With loss and latency, no path is given up.
    """
    plan.cluster(Settings(hosts=4, frames=True))
    plan.launch(1)
    plan.do(Converge(), FramesPass())
    first, other = plan.rng.sample(plan.hosts, 2)
    plan.do(Block(first, other))
    plan.wait(4)
    plan.do(FramesPass(), Heal(), Weather(Quality(0.02, 0.02, loss=0.05, duplicate=0.02, reorder=0.1)))
    plan.wait(20)
    plan.do(FramesPass(), Converge(90))


@scenario("a-host-that-does-not-read")
def a_host_that_does_not_read(plan: Plan) -> None:
    """A daemon is suspended for one to two minutes while 300 containers start and end on other hosts: the
    data that waits for it stays limited, other hosts are not affected, and it receives all changes later.
    """
    plan.cluster(Settings(hosts=3))
    plan.do(Converge())
    for host in plan.hosts:
        plan.launch(host)
    plan.do(Converge(), AllGranted())
    sleeper = plan.some_host()
    others = [host for host in plan.hosts if host != sleeper]
    plan.do(Stall(sleeper, 60 + plan.rng.random() * 60))
    for _ in range(300):
        plan.launch(plan.rng.choice(others))
        plan.end_some()
        plan.wait(plan.rng.random() * 0.4)
    plan.do(AllGranted())
    plan.wait(60)
    plan.do(Converge(90))
