"""Writes the schedule of a scenario: the cluster, and the events with their times."""

from dataclasses import dataclass
from ipaddress import IPv4Interface
from random import Random

from tulle.sim.operations import End, Launch, LaunchChosen, Operation, Start
from tulle.sim.settings import Settings


@dataclass(frozen=True, slots=True)
class Step:
    """The operation ``do`` happens at second ``at`` of the schedule.

    A check that waits for a condition delays all later steps by as much.
    """

    at: float
    do: Operation

    def __str__(self) -> str:
        return f"{self.at:9.3f} s  {self.do}"


class Plan:
    """The builder with which a scenario writes its schedule. ``rng`` is its only randomness; ``now`` is the
    time of the next step.
    """

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.settings = Settings()
        self.now = 0.0
        self._steps: list[Step] = []
        self._containers: list[tuple[int, str]] = []
        self._count = 0

    @property
    def hosts(self) -> range:
        return range(1, self.settings.hosts + 1)

    @property
    def steps(self) -> list[Step]:
        return sorted(self._steps, key=lambda step: step.at)

    def cluster(self, settings: Settings) -> None:
        """Set the cluster, and start all its daemons."""
        if settings.hosts < 1:
            raise ValueError("a cluster needs a host")
        self.settings = settings
        for host in self.hosts:
            self.at(self.rng.random() * settings.start_spread, Start(host))
        self.now += settings.start_spread

    def do(self, *operations: Operation) -> None:
        """Add operations at the current time."""
        for operation in operations:
            self.at(self.now, operation)

    def at(self, at: float, operation: Operation) -> None:
        """Add an operation at another time; the current time does not change."""
        if not isinstance(operation, Operation):
            raise TypeError(f"{operation!r} is not an operation, such as Crash(1)")
        if (host := getattr(operation, "host", 1)) not in self.hosts:
            raise ValueError(f"there is no host {host}; this cluster has {self.settings.hosts}")
        self._steps.append(Step(at, operation))

    def wait(self, seconds: float) -> None:
        """Advance the current time."""
        self.now += seconds

    def launch(
        self, host: int, hostname: str = "", address: IPv4Interface | None = None, named: bool = True
    ) -> str:
        """Start a new container on this host. Returns its id. ``named``: it gets a DNS name."""
        self._count += 1
        ident = f"c{self._count}"
        self._containers.append((host, ident))
        self.do(Launch(host, ident, (hostname or ident) if named else "", address))
        return ident

    def launch_chosen(self, host: int, hostname: str, apart: bool = False) -> None:
        """Like ``launch``, but the user chooses the address or, with ``apart``, a subnet
        (``LaunchChosen``).
        """
        self._count += 1
        self._containers.append((host, f"c{self._count}"))
        self.do(LaunchChosen(host, f"c{self._count}", hostname, apart))

    def containers_on(self, host: int) -> list[str]:
        """The containers that were started on this host and have not exited."""
        return [ident for where, ident in self._containers if where == host]

    def end_some(self) -> None:
        """Stop a random container, if there is one."""
        if self._containers:
            host, ident = self._containers.pop(self.rng.randrange(len(self._containers)))
            self.do(End(host, ident))

    def some_host(self) -> int:
        return self.rng.choice(self.hosts)

    def split(self, parts: int = 2) -> tuple[tuple[int, ...], ...]:
        """All hosts in this many random groups; none is empty if there are enough hosts."""
        hosts = list(self.hosts)
        self.rng.shuffle(hosts)
        groups: list[list[int]] = [[] for _ in range(parts)]
        for position, host in enumerate(hosts):
            chosen = position if position < parts else self.rng.randrange(parts)
            groups[chosen].append(host)
        return tuple(tuple(sorted(group)) for group in groups if group)
