"""Simulates a cluster with the size, churn and partition that a user chooses."""

from dataclasses import dataclass
from ipaddress import IPv4Network

from tulle.sim.checks import Converge
from tulle.sim.operations import Crash, Heal, Partition, Start
from tulle.sim.plan import Plan
from tulle.sim.scenario import Scenario
from tulle.sim.settings import Settings

FULL_MESH = 25
"""Up to this number of hosts all connect to all others, unless the user chooses ``links``."""

DEGREE = 4
"""Number of hosts to which each host of a larger cluster connects."""

LARGE = 100
"""With more hosts, the default length is one virtual minute, which takes several minutes to compute."""

TIMEOUT = 600.0  # virtual seconds in which the hosts must converge
DOWN_SECONDS = 15.0  # until a killed daemon is started again


@dataclass(frozen=True, slots=True)
class CustomCluster:
    """The user's parameters, from which ``scenario`` makes a scenario.

    - ``peers``: the number of hosts.
    - ``churn``: daemons per minute that are killed, and restarted after 15 s.
    - ``launches``: containers started per minute; half as many exit.
    - ``partition``: the fraction of the hosts that is cut off during the middle third of the run.
    - ``minutes``: the length of the run; None: depends on the size.
    - ``links``: to how many hosts each host connects, without discovering more. 0: to all hosts; None:
      depends on the size.
    """

    peers: int = 10
    churn: float = 0.0
    launches: float = 60.0
    partition: float = 0.0
    minutes: float | None = None
    links: int | None = None

    @property
    def degree(self) -> int:
        """``links``, or its default for this size."""
        if self.links is not None:
            return self.links
        return 0 if self.peers <= FULL_MESH else DEGREE

    @property
    def length(self) -> float:
        """``minutes``, or its default for this size."""
        if self.minutes is not None:
            return self.minutes
        return 3.0 if self.peers <= LARGE else 1.0

    def scenario(self) -> Scenario:
        return Scenario("what-if", "a cluster of your own", (), self._write, TIMEOUT)

    def _write(self, plan: Plan) -> None:
        plan.cluster(
            Settings(
                hosts=self.peers,
                universe=IPv4Network("10.32.0.0/12"),
                links=self.degree,
                discovery=not self.degree,
                start_spread=1.0,
            )
        )
        plan.launch(1)
        plan.do(Converge(TIMEOUT))
        begin, seconds = plan.now, 60 * self.length
        self._churn(plan, begin, seconds)
        self._launch(plan, begin, seconds)
        cut = round(self.peers * self.partition)
        if cut:
            hosts = plan.rng.sample(plan.hosts, cut)
            plan.at(begin + seconds / 3, Partition((tuple(sorted(hosts)),)))
            plan.at(begin + 2 * seconds / 3, Heal())
        plan.now = begin + seconds

    def _churn(self, plan: Plan, begin: float, seconds: float) -> None:
        for _ in range(round(self.churn * self.length)):
            at, host = begin + plan.rng.random() * seconds, plan.some_host()
            plan.at(at, Crash(host))
            plan.at(at + DOWN_SECONDS, Start(host))

    def _launch(self, plan: Plan, begin: float, seconds: float) -> None:
        for at in sorted(plan.rng.random() * seconds for _ in range(round(self.launches * self.length))):
            plan.now = begin + at
            plan.launch(plan.some_host())
            if plan.rng.random() < 0.5:
                plan.end_some()
