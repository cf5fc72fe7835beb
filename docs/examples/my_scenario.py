from tulle.sim.checks import AllGranted, Converge, Resolves
from tulle.sim.operations import Crash, Heal, Partition, Start
from tulle.sim.plan import Plan
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings


@scenario("two-sites")
def two_sites(plan: Plan) -> None:
    """The line between two sites is cut while a host restarts: both sites start containers."""
    plan.cluster(Settings(hosts=6))
    plan.launch(1)
    plan.do(Converge())
    plan.do(Partition(((1, 2, 3), (4, 5, 6))), Crash(2))
    plan.wait(plan.rng.random() * 60)
    plan.do(Start(2))
    for host in plan.hosts:
        plan.launch(host, "web")
    plan.do(Converge(), AllGranted(), Resolves("web", 3))
    plan.do(Heal(), Converge(), Resolves("web", 6))
