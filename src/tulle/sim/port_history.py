"""Plays random commands and faults on hosts whose Compose projects compete for one published port.

It is the counterpart of ``claim_history`` for ports, and checks ``Promise.PORT_OWNER``. The hosts have the
daemon's gossip channel and ``claim_plan``. The checks do not read the claims, only which backends serve.

After each step, the connected hosts converge. At most one project may then serve the port among them.
``PortHistory`` also tracks which project the promise protects, the *owner*:

- A project becomes the owner when it serves the port while all hosts are connected.
- It stops being the owner ``KEPT_SECONDS`` after its last ``down``, or when a user runs ``claim``.
- The step ``claim`` is a user's command that gives the port to a project, the *heir*. There is no owner then
  until the heir serves the port.
"""

from itertools import permutations
from random import Random

from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.claim_plan import Deadlines, plan
from tulle.resources.containers.claims import KEPT_SECONDS
from tulle.resources.containers.observations import Observations
from tulle.resources.containers.port_plan import PortUse
from tulle.resources.containers.record import HostRecord
from tulle.resources.port_forms import Port
from tulle.resources.port_queue import InQueue
from tulle.sim.claim_history import HOSTS, MAX_ROUNDS
from tulle.sim.claim_host import gossip, write_claims
from tulle.sim.promises import Promise, Violation

PORT = Port("tcp", 443)
PROJECTS = "blog", "shop"
_WEIGHTS = {"up": 6, "down": 3, "claim": 1, "wait": 3, "partition": 2, "repair": 3}
"""How likely each kind of step is."""


class _Host:
    def __init__(self, peer: PeerName) -> None:
        self.id, self.channel = peer, ContainersChannel(HostRecord(host=peer, name=f"h{peer}"))
        self.backends: set[str] = set()
        """The projects that run a container with the port here."""
        self._deadlines: dict[str, Deadlines] = {}  # by project

    def may_serve(self, project: str) -> bool:
        return self.channel.port_owners.blocking(PORT, project, self.id) is None

    def serving(self) -> set[str]:
        """The projects whose backends on this host get new connections."""
        return set(filter(self.may_serve, self.backends))

    def reconcile(self, queue: list[InQueue], now: float) -> None:
        """Update this host's claims, as its daemon would. ``queue``: the projects that serve the port."""
        for project in PROJECTS:
            ports = [PORT] if project in self.backends else []
            use = PortUse(
                owners=self.channel.port_owners, requested=ports, served=ports, queues={PORT: queue}
            )
            seen = Observations(host=self.id, project=project, members=self.channel.peers)
            claims = self.channel.project_claims(project)
            result = plan(claims, seen, self._deadlines.get(project, {}), now, use)
            self._deadlines[project] = result.deadlines
            write_claims(self.channel, [claim for claim in claims if claim.host == self.id], result.claims)


class PortHistory:
    """Three hosts and two projects. The seed decides all steps."""

    def __init__(self, seed: int) -> None:
        self._rng, self._now, self._steps = Random(seed), 0.0, list[str]()
        self._hosts = [_Host(PeerName(number + 1)) for number in range(HOSTS)]
        self._isolated: set[_Host] = set()
        self._owner = ""
        """The project that no other project may replace; "" if there is none."""
        self._owner_hosts: set[_Host] = set()
        """The hosts on which the owner served when all were last connected, and has had no ``down``."""
        self._kept_until = 0.0
        """When the owner may lose the port, after its last ``down`` on those hosts."""
        self._heirs: set[str] = set()
        """The heir, or both projects if the outcome of a ``claim`` is uncertain. Empty without a handover."""

    def play(self, length: int) -> None:
        """Raises Violation."""
        try:
            for _ in range(length):
                (verb,) = self._rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
                self._step(self._rng.choice(self._hosts), verb, self._rng.choice(PROJECTS))
                connected = [host for host in self._hosts if host not in self._isolated]
                alone = [[host] for host in self._hosts if host in self._isolated]
                for group in (connected, *alone):
                    self._converge(group)
                    self._check(group)
        except Violation as violation:
            raise Violation(f"{violation}, after: {'; '.join(self._steps)}") from None

    def _step(self, host: _Host, verb: str, project: str) -> None:
        self._steps.append(f"h{host.id} {verb} {project}")
        match verb:
            case "up" if host.may_serve(project):
                host.backends.add(project)
            case "up" if project == self._owner:  # a host may refuse any project but the owner
                raise Promise.PORT_OWNER.broken(f"h{host.id} refuses {project}")
            case "down":
                host.backends.discard(project)
                if project == self._owner and host in self._owner_hosts:
                    self._owner_hosts.remove(host)
                    self._kept_until = self._now + KEPT_SECONDS
            case "claim":
                host.channel.claim(host.channel.port_owners.takeover(PORT, project))
                # In a partition, the command may lose to an earlier one that its host does not know.
                self._heirs = set(PROJECTS) if self._isolated else {project}
                self._owner = ""
            case "wait":
                self._now += self._rng.choice((5, 400, 700))  # only the last exceeds KEPT_SECONDS by itself
                if not self._owner_hosts and self._now >= self._kept_until:
                    self._owner = ""
            case "partition":
                self._isolated.add(host)
            case "repair":
                self._isolated.clear()

    def _converge(self, group: list[_Host]) -> None:
        """Gossip and plan until the claims of these connected hosts are at rest."""
        everybody = {host.id for host in self._hosts}
        for _ in range(MAX_ROUNDS):
            before = [host.channel.generation for host in group]  # it changes with the channel's content
            for receiver, sender in permutations(group, 2):
                gossip(sender.channel, sender.id, receiver.channel, everybody, Instant(self._now, 0.0))
            for host in self._rng.sample(group, len(group)):
                queue = [
                    InQueue(place=0, name=project, project=project, is_ready=True)
                    for project in sorted(_serving(group))
                ]
                host.reconcile(queue, self._now)
            if before == [host.channel.generation for host in group]:
                return
        raise Promise.AGREEMENT.broken("the claims on the port keep changing")

    def _check(self, group: list[_Host]) -> None:
        """Check the promise for these connected hosts, and then update the owner."""
        serving = _serving(group)
        if len(serving) > 1:
            raise Promise.PORT_OWNER.broken(f"{sorted(serving)} share the port")
        if self._owner and serving - {self._owner}:
            raise Promise.PORT_OWNER.broken(f"{min(serving)} has taken the port of {self._owner}")
        all_are_connected = len(group) == HOSTS
        is_handover_over = not self._heirs or self._heirs == serving
        if serving and all_are_connected and is_handover_over:
            (self._owner,) = serving
            self._heirs = set()
            self._owner_hosts = {host for host in group if host.serving()}


def _serving(hosts: list[_Host]) -> set[str]:
    return {project for host in hosts for project in host.serving()}
