"""Scenarios: the password is changed, and hosts are revoked."""

from tulle.sim.checks import Converge
from tulle.sim.operations import Clock, Crash, Heal, Partition, Return, Revoke, Rotate, Start
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings

DAY = 86_400.0
WITNESSES = (1, 2)
"""Two hosts that are never restarted or revoked, one on each side of the partition. Without them, a change
might be known only to revoked hosts, and be lost.
"""


@scenario("revoked-on-two-sides")
def revoked_on_two_sides(plan: Plan) -> None:
    """On both sides of a partition, users repeatedly change the password and revoke hosts. Other hosts
    restart or have wrong clocks. Revoked ones return with a new key and an old password, and revoke others
    where the news has not arrived. No host is excluded by mistake, and no revoked one is accepted.
    """
    plan.cluster(Settings(hosts=7, password=b"first"))
    plan.do(Converge())
    plan.do(Clock(plan.some_host(), plan.rng.choice((-DAY, DAY))))
    others = [host for host in plan.hosts if host not in WITNESSES]
    revoked: list[int] = []
    # The hosts on which a user has revoked another host. They are not revoked afterwards.
    revokers: set[int] = set()
    for _ in range(3):
        plan.rng.shuffle(others)
        cut = plan.rng.randrange(len(others) + 1)
        sides = (WITNESSES[0], *others[:cut]), (WITNESSES[1], *others[cut:])
        plan.do(Partition(sides))
        _some_restart(plan, others)
        for side in (*sides, *sides):  # two commands on each side, in turn
            plan.wait(plan.rng.choice((0.0, 0.01, 1.0, 6.0)))
            user = plan.rng.choice(side)  # the host on which a user runs the command
            victims = [host for host in others if host != user and host not in revokers]
            if len(revoked) < 3 and victims and plan.rng.random() < 0.5:
                victim = plan.rng.choice(victims)
                plan.do(Revoke(user, victim, _password(plan)))
                revokers.add(user)
                if user not in revoked:  # a revoked host's revocation is void
                    revoked.append(victim)
            else:
                plan.do(Rotate(user, _password(plan)))
        if revoked and plan.rng.random() < 0.5:
            plan.wait(plan.rng.random() * 3)
            plan.do(Return(plan.rng.choice(revoked)))
        plan.wait(plan.rng.random() * 10)
        plan.do(Heal())
        plan.wait(plan.rng.random() * 5)
    for host in plan.hosts:
        plan.do(Start(host))
    plan.do(Converge(60))


@scenario("new-password-among-weave-net")
def new_password_among_weave_net(plan: Plan) -> None:
    """Weave Net hosts, which have no keys, are normal peers. A new password disconnects only them."""
    weave_net = tuple(sorted(plan.rng.sample(range(1, 7), 2)))
    plan.cluster(Settings(hosts=6, password=b"first", weave_net=weave_net))
    plan.do(Converge())
    natives = [host for host in plan.hosts if host not in weave_net]
    plan.do(Rotate(plan.rng.choice(natives), _password(plan)))
    plan.wait(plan.rng.random() * 5)
    user, victim = plan.rng.sample(natives, 2)
    plan.do(Revoke(user, victim, _password(plan)), Converge(60))


def _some_restart(plan: Plan, hosts: list[int]) -> None:
    """Restart half of these hosts at random times."""
    for host in plan.rng.sample(hosts, len(hosts) // 2):
        begin = plan.now + plan.rng.random() * 8
        plan.at(begin, Crash(host))
        plan.at(begin + plan.rng.choice((0.1, 2.0, 20.0)), Start(host))


def _password(plan: Plan) -> str:
    return f"{plan.rng.getrandbits(64):x}"
