"""Plays random commands and faults on hosts that share a Compose project, and checks the promises about data.

The checks do not read the claims. They follow which copy has served, which commands users have run, and which
hosts could have heard of that.

A *claim* is the gossiped record of which host has a volume's data. A ``Copy`` is one host's volume of that
name. A service *serves* while its container runs and is not cut off.
"""

from dataclasses import dataclass, field
from itertools import permutations
from random import Random

from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.resources.containers.observations import Access
from tulle.sim.claim_host import SERVICES, ClaimHost, Copy
from tulle.sim.promises import Promise, Violation

HOSTS = 3
MAX_ROUNDS = 20
"""The rounds of gossip and plans after which the claims must have stopped changing."""
_WEIGHTS = {
    "up": 10,
    "stop": 1,
    "down": 2,
    "down --volumes": 2,
    "restore": 1,
    "claim": 2,
    "release": 1,
    "wait": 3,
    "power off": 2,
    "partition": 2,
    "remove": 1,
    "repair": 5,
}


@dataclass
class _Fact:
    """The status of the copy of the volume ``name`` on ``host``. Only the hosts that have ``heard`` of that
    status must act on it."""

    host: ClaimHost
    name: str
    heard: set[PeerName] = field(default_factory=set)


class ClaimHistory:
    """Three hosts and a few of the ``SERVICES``. The seed decides all steps.

    ``steps`` lists what has happened, for the report of a violation.
    """

    def __init__(self, seed: int) -> None:
        self._rng, self._now, self.steps = Random(seed), Instant(0.0, 0.0), list[str]()
        self.hosts = [ClaimHost(PeerName(number + 1)) for number in range(HOSTS)]
        self._services = self._rng.sample(sorted(SERVICES), self._rng.randint(2, 5))
        self._isolated: set[PeerName] = set()
        self._removed: set[PeerName] = set()
        self._current: dict[Copy, _Fact] = {}
        """The copies that have served while all hosts were connected. No other copy of their volumes may."""
        self._outdated: dict[Copy, _Fact] = {}
        """The copies that have lost to another copy, and must not serve until a user claims them."""
        self._owners: dict[str, ClaimHost] = {}
        """By service: the host on which all hosts have seen it serve, unless a user has intervened since."""

    def play(self, length: int) -> None:
        """Raises Violation."""
        try:
            for _ in range(length):
                (verb,) = self._rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
                self.step(self._rng.choice(self.hosts), verb, self._rng.choice(self._services))
        except Violation as violation:
            raise Violation(f"{violation}, after: {'; '.join(self.steps)}") from None

    def step(self, host: ClaimHost, verb: str, service: str) -> None:
        if verb != "repair" and not host.is_on:
            return
        self.steps.append(f"{host} {verb} {service}")
        match verb:
            case "up":
                self._up(host, service)
            case "stop" if service in host.containers:
                host.containers[service].runs = False
            case "down" | "down --volumes":
                host.down(with_volumes=verb != "down")
                self._forget_deleted()
            case "restore" if service not in host.containers:
                host.create(service)
                for name in SERVICES[service]:
                    if ":" not in name:  # with a colon, it is a data store without a volume
                        host.disk[name].has_files = True
            case "claim" if _written(service):
                self._claim(host, service)
            case "release" if not any(service in each.serving() for each in self.hosts):
                self._forget(service)
                host.release(service)
            case "wait":
                self._now = Instant(self._now.mono + self._rng.choice((5, 20, 700)), 0.0)
            case "power off":
                host.is_on = False
            case "partition":
                self._isolated.add(host.id)
            case "remove" if len(self._groups()[0]) == HOSTS:
                self._remove(host)
            case "repair":
                host.is_on = True  # its containers start by their restart policy, without a check
                self._isolated.discard(host.id)
                self._removed.discard(host.id)
        for group in self._groups():
            self._converge(group)
            self._check(group)

    # -- commands and faults ---------------------------------------------------------------------------------

    def _up(self, host: ClaimHost, service: str) -> None:
        has_started = host.start(service)
        if not has_started and self._owners.get(service) is host:
            raise Promise.OWNER_STARTS.broken(f"{host} refuses {service}")

    def _claim(self, host: ClaimHost, service: str) -> None:
        replaced = [copy for copy, fact in self._current.items() if fact.name in _written(service)]
        if len(_written(service)) == 1:
            for copy in replaced:
                fact = self._current[copy]
                if fact.host is not host:
                    self._outdated[copy] = _Fact(fact.host, fact.name, heard={host.id})
        self._forget(service)
        host.claim(service)
        for name in _written(service):
            self._outdated.pop(host.disk[name], None)

    def _forget(self, service: str) -> None:
        """A user has decided about a service's volumes, so they may be anywhere."""
        names = _written(service)
        self._current = {copy: fact for copy, fact in self._current.items() if fact.name not in names}
        self._owners = {name: host for name, host in self._owners.items() if not _written(name) <= names}

    def _forget_deleted(self) -> None:
        self._current = {
            copy: fact for copy, fact in self._current.items() if fact.host.disk.get(fact.name) is copy
        }
        self._owners = {
            name: host for name, host in self._owners.items() if _written(name) <= host.disk.keys()
        }

    def _remove(self, removed: ClaimHost) -> None:
        removed.is_on = False
        self._removed.add(removed.id)
        others = [host for host in self.hosts if host is not removed]
        self._rng.choice(others).channel.erase(removed.id)
        self._owners = {name: host for name, host in self._owners.items() if host is not removed}
        if not any(container.has_run for host in others for container in host.containers.values()):
            self._current = {copy: fact for copy, fact in self._current.items() if fact.host is not removed}

    def _groups(self) -> list[list[ClaimHost]]:
        """The sets of hosts that reach each other. The first has all that are not isolated, if any."""
        running = [host for host in self.hosts if host.is_on]
        return [
            [host for host in running if host.id not in self._isolated],
            *([host] for host in running if host.id in self._isolated),
        ]

    def _converge(self, group: list[ClaimHost]) -> None:
        everybody, connected = {host.id for host in self.hosts}, {host.id for host in group}
        for _ in range(MAX_ROUNDS):
            before = [host.channel.generation for host in group]
            pairs = list(permutations(group, 2))
            for host, other in self._rng.sample(pairs, len(pairs)):
                host.hear(other, everybody, self._now)
                host.reconcile(connected, self._now)
            for host in group:
                host.reconcile(connected, self._now)
            if before == [host.channel.generation for host in group]:
                return
        raise Promise.AGREEMENT.broken("the claims keep changing")

    # -- the promises ----------------------------------------------------------------------------------------

    def _check(self, group: list[ClaimHost]) -> None:
        ids = {host.id for host in group}
        for fact in self._outdated.values():
            if fact.heard & ids:  # gossip tells the whole group what one of its hosts has heard
                fact.heard |= ids
        users: dict[str, set[PeerName]] = {}  # by volume, the hosts that write to it
        for host in group:
            serving = host.serving()
            for service, container in host.containers.items():
                if container.runs and service not in serving and self._owners.get(service) is host:
                    raise Promise.OWNER_STARTS.broken(f"{host} cuts off {service}")
            for service in serving:
                for name in _written(service):
                    host.disk[name].has_files = True
                if len(SERVICES[service]) == 1:  # otherwise a volume may be a further mount of an owner
                    (name,) = SERVICES[service]
                    self._check_use(host, service, name)
                    writers = users.setdefault(name, set())
                    if _written(service):
                        writers.add(host.id)
                if len(group) == HOSTS and _written(service):
                    self._owners[service] = host
        for name, hosts in users.items():
            if len(hosts) > 1:
                raise Promise.ONE_COPY.broken(f"{name} is in use on {sorted(hosts)}")
            if hosts and len(group) == HOSTS:
                self._note_current(next(host for host in group if host.id in hosts), name)

    def _check_use(self, host: ClaimHost, service: str, name: str) -> None:
        copy = host.disk[name]
        if copy in self._outdated and host.id in self._outdated[copy].heard:
            raise Promise.NO_OUTDATED_COPY.broken(f"{service} on {host} uses an outdated copy of {name}")
        for other, fact in self._current.items():
            if fact.name == name and other is not copy:
                promise = Promise.NO_OUTDATED_COPY if fact.host.id in self._removed else Promise.ONE_COPY
                raise promise.broken(f"{service} on {host} uses {name}, whose data is on {fact.host}")

    def _note_current(self, owner: ClaimHost, name: str) -> None:
        self._current[owner.disk[name]] = _Fact(owner, name)
        for host in self.hosts:
            has_lost = any(
                each.runs and _written(service) == {name} for service, each in host.containers.items()
            )
            if host is not owner and has_lost:
                self._outdated[host.disk[name]] = _Fact(host, name, {each.id for each in self.hosts})


def _written(service: str) -> set[str]:
    """The volumes to which this service writes."""
    return {name for name, access in SERVICES[service].items() if access is Access.WRITES}
