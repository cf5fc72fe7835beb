"""Plays random commands and faults on hosts that share a Compose project, and checks the promises about data.

The checks do not read the claims. They follow which copy has served, which commands users have run, and which
hosts could have heard of that.

A *claim* is the gossiped record of which host has a volume's data. A ``Copy`` is one host's volume of that
name. A service *serves* while its container runs and is not cut off.

``SERVICES`` has the volumes of each service; ``name`` is always a volume's name. After each step, every
*group* of hosts that reach each other gossips until its claims stop changing, and is then checked:

- ``ONE_COPY``: only one host of the group writes to a volume, and none uses a rival of a ``_current`` copy.
- ``NO_OUTDATED_COPY``: no host uses a copy of which it has heard that it is ``_outdated``, or a replacement
  for the current copy of a removed host.
- ``OWNER_STARTS``: a host in ``_owners`` neither refuses nor cuts off its service.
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
"""How likely each kind of step is. "restore" puts files into a service's volumes, as from a backup. "remove"
removes a host from the cluster. "repair" undoes a host's power loss, partition or removal."""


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
            case "remove" if len(self._groups()[0]) == HOSTS:  # only while all hosts are connected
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
        """A user moves a service to this host. If the service writes to a single volume, another host's
        current copy of it is outdated from now on. At first, only this host has heard of that."""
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
        # A service keeps its owner only if it also writes to another volume.
        self._owners = {other: host for other, host in self._owners.items() if not _written(other) <= names}

    def _forget_deleted(self) -> None:
        """A deleted copy is no longer current, and its host no longer owns the services that wrote to it."""
        self._current = {
            copy: fact for copy, fact in self._current.items() if fact.host.disk.get(fact.name) is copy
        }
        self._owners = {
            service: host for service, host in self._owners.items() if _written(service) <= host.disk.keys()
        }

    def _remove(self, removed: ClaimHost) -> None:
        removed.is_on = False
        self._removed.add(removed.id)
        others = [host for host in self.hosts if host is not removed]
        self._rng.choice(others).channel.erase(removed.id)
        self._owners = {service: host for service, host in self._owners.items() if host is not removed}
        # The removed host's copies stay current only if the project has also run on another host.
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
        are_all_connected = len(group) == HOSTS
        writers_of: dict[str, set[PeerName]] = {}  # by volume, the hosts that write to it
        for host in group:
            serving = host.serving()
            for service, container in host.containers.items():
                if container.runs and service not in serving and self._owners.get(service) is host:
                    raise Promise.OWNER_STARTS.broken(f"{host} cuts off {service}")
            for service in serving:
                for name in _written(service):
                    host.disk[name].has_files = True
                # Skip services with several volumes: the owner of one volume may also mount the others.
                if len(SERVICES[service]) == 1:
                    (name,) = SERVICES[service]
                    self._check_use(host, service, name)
                    writers = writers_of.setdefault(name, set())
                    if _written(service):
                        writers.add(host.id)
                if are_all_connected and _written(service):
                    self._owners[service] = host
        for name, hosts in writers_of.items():
            if len(hosts) > 1:
                raise Promise.ONE_COPY.broken(f"{name} is in use on {sorted(hosts)}")
            if hosts and are_all_connected:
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
        """The owner's copy has served while all hosts were connected. If another host runs a writer of this
        volume too, that host's copy has lost, and all hosts have heard of that."""
        self._current[owner.disk[name]] = _Fact(owner, name)
        for host in self.hosts:
            has_lost = any(
                each.runs and _written(service) == {name} for service, each in host.containers.items()
            )
            if host is not owner and has_lost:
                self._outdated[host.disk[name]] = _Fact(host, name, heard={each.id for each in self.hosts})


def _written(service: str) -> set[str]:
    """The volumes to which this service writes."""
    return {name for name, access in SERVICES[service].items() if access is Access.WRITES}
