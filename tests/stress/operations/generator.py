"""Chooses each step from what Docker reports, so that most commands make sense."""

import random
import re
from collections import Counter
from collections.abc import Iterator

from stress.operations import workloads
from stress.operations.containers import Container
from stress.operations.history import CONCURRENTLY, THEN, VARIANTS
from stress.operations.model import Model
from stress.operations.workloads import (
    ALIASES,
    CONTAINER_NAMES,
    HOSTS,
    NETWORK_OPTIONS,
    PROJECTS,
    SHARED_NETWORK,
)

_MAX_RUNNING, _STEPS_PER_FOCUS, _FOCUS_WEIGHT = 8, 15, 6
_FOCUSES = (
    r" down$|prune|docker stop",
    r"compose",
    r"connect|rename|publish",
    r" n\d|rm -f",
    r"allow|publish|rm -f| restart",
    r"-p 80|admin|wiki|healthy|pause|drain",
)
"""One at a time is preferred, because a uniform mix rarely gets deep into a feature."""
FAULTS = (
    "{0} daemon stop ; {0} daemon start",
    "{0} daemon kill ; {0} daemon start",
    "{0} daemon stop",
    "{0} daemon kill",
    "{0} partition",
    "{0} partition",
    "{0} engine restart",
    "{0} engine crash",
    "{0} reboot clean",
    "{0} reboot power",
    "{0} reboot docker-first",
)
_FOR_SEVERAL_HOSTS = re.compile(r"compose.* (web|db|down)$|prune|docker network create")

Weighted = Iterator[tuple[float, str]]


def _create_network(host: str, network: str) -> str:
    return f"{host} docker network create -d tulle {network} {NETWORK_OPTIONS[network]}".strip()


class Generator:
    variants: tuple[str, ...] = VARIANTS

    @classmethod
    def variants_of(cls, seed: int) -> tuple[str, ...]:
        rng = random.Random(f"variants {seed}")
        return tuple(variant for variant in cls.variants if rng.random() < 0.35)

    def __init__(self, model: Model, seed: int) -> None:
        self._model, self._cluster = model, model.cluster
        self._rng = random.Random(seed)
        self._pick = self._rng.choice
        self._network_revisions = dict.fromkeys(PROJECTS, 1)

    def steps(self) -> Iterator[str]:
        while True:
            focus = self._pick(_FOCUSES)
            for _ in range(_STEPS_PER_FOCUS):
                if self._cluster.has_fault and self._chance(0.25):
                    yield self._pick(self._cluster.repairs())
                elif self._chance(0.2 if self._cluster.has_fault else 0.03):
                    host = self._pick([host for host in HOSTS if not self._cluster.has_podman(host)])
                    yield f"{host} api-client job{self._rng.randrange(10**6)}"
                elif self._model.containers and self._chance(0.15):
                    yield self._pick(FAULTS).format(self._pick(HOSTS))
                elif not self._cluster.has_fault and self._chance(0.06):
                    yield from self._change_network(self._pick(list(PROJECTS)))
                elif not self._cluster.has_fault and self._chance(0.12):
                    yield from self._create_independently()
                else:
                    yield self._combine(self._command(focus), self._command(focus))

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _combine(self, command: str, second: str) -> str:
        host, _, action = command.partition(" ")
        if action.startswith(("docker", "compose")) and self._chance(0.06):
            restart = (
                f"sleep {self._rng.random():.2f}",
                f"daemon {self._pick(['stop', 'kill'])}",
                "daemon start",
            )
            return command + CONCURRENTLY + THEN.join(f"{host} {part}" for part in restart)
        if _FOR_SEVERAL_HOSTS.search(action) and self._chance(0.3):  # as Ansible and cron do
            return CONCURRENTLY.join(f"{other} {action}" for other in self._rng.sample(HOSTS, 2))
        if action.endswith(" down") and self._chance(0.4):
            return f"{command}{THEN}{command.removesuffix('down')}up -d"
        if not second.startswith(host) and self._chance(0.25):
            return command + CONCURRENTLY + second
        return command

    def _change_network(self, project: str) -> Iterator[str]:
        """The manual's "Change a network", one host after the other or on all at once."""
        users = [user for user in self._model.containers if f"{project}_default" in user.configured_networks]
        members = [container for container in self._model.containers if container.project == project]
        if not users or any(user.project != project or user.is_paused for user in (*users, *members)):
            return
        if all(self._cluster.has_podman(user.host) for user in users):
            return  # only a Docker host can begin a change: see docs/podman.md
        self._network_revisions[project] += 1
        for sidecar in (member for member in members if member.is_podman and member.network_owner):
            yield f"{sidecar.host} docker rm -f {sidecar.name}"  # or Podman refuses to remove its owner
        updates, on_podman = [], []
        for host in self._rng.sample(HOSTS, len(HOSTS)):
            # Compose fails if it removes a replica while it changes the network.
            replicas = Counter(member.service for member in members if member.host == host)
            if services := [f"--scale {service}={count} {service}" for service, count in replicas.items()]:
                update = f"{self._compose(host, project)} up -d --force-recreate {' '.join(services)}"
                (on_podman if self._cluster.has_podman(host) else updates).append(update)
        yield from [CONCURRENTLY.join(updates)] if updates and self._chance(0.5) else updates
        yield from on_podman

    def _create_independently(self) -> Iterator[str]:
        """New networks on all hosts: at the same moment, or in a partition that may not be noticed yet."""
        hosts, are_projects = self._rng.sample(HOSTS, len(HOSTS)), self._chance(0.7)
        prefixes = tuple(PROJECTS if are_projects else NETWORK_OPTIONS)
        if removals := [
            f"{container.host} docker rm -f {container.name}"
            for container in self._model.containers
            if any(network.startswith(prefixes) for network in container.configured_networks)
        ]:
            yield CONCURRENTLY.join(removals)
        yield f"{hosts[0]} docker network prune -f"
        creations = list(map(self._start_service if are_projects else self._create_and_run, hosts))
        partition, concurrent = f"{hosts[0]} partition", CONCURRENTLY.join(creations)
        yield from self._pick([[concurrent], [partition, concurrent], [THEN.join([partition, *creations])]])

    def _start_service(self, host: str) -> str:
        project = self._pick(list(PROJECTS))
        service = self._pick(list(PROJECTS[project]))
        services = "app sidecar" if service in ("app", "sidecar") else service
        return f"{self._compose(host, project)} up -d --no-deps {services}"

    def _create_and_run(self, host: str) -> str:
        network = self._pick(list(NETWORK_OPTIONS))
        return _create_network(host, network) + THEN + self._run(host, network)

    def _compose(self, host: str, project: str) -> str:
        return f"{host} compose {project} v{self._network_revisions[project]}.{self._rng.randint(1, 2)}"

    def _command(self, focus: str) -> str:
        choices = list(self._host_commands(self._pick(HOSTS)))
        share = 1 / max(len(self._model.containers), 4)
        for container in self._model.containers:
            choices += [(weight * share, command) for weight, command in self._container_commands(container)]
        weights = [
            weight * (_FOCUS_WEIGHT if re.search(focus, command) else 1) for weight, command in choices
        ]
        return self._rng.choices(choices, weights)[0][1]

    def _host_commands(self, host: str) -> Weighted:
        project, network = self._pick(list(PROJECTS)), self._pick(list(NETWORK_OPTIONS))
        if len(self._model.connected) < _MAX_RUNNING:
            yield 10, self._run(host, self._pick(sorted({SHARED_NETWORK, *self._cluster.networks(host)})))
            yield 10, self._start_service(host)
            yield 3, f"{self._compose(host, project)} up -d"
        if network in self._cluster.networks(host):
            yield 2, f"{host} docker network rm {network}"
        else:
            yield 4, _create_network(host, network)
        yield 1.5, f"{host} docker network prune -f"
        yield 0.5, f"{host} docker container prune -f"
        yield (
            (8, f"{host} tulle drain --undo") if host in self._cluster.drained else (1, f"{host} tulle drain")
        )

    def _unused_name(self, host: str) -> str:
        taken = {container.name for container in self._model.containers if container.host == host}
        return self._pick([name for name in CONTAINER_NAMES if name not in taken] or CONTAINER_NAMES)

    def _unused_address(self, host: str) -> str:
        """Each host has its own, as the manual asks."""
        first = 20 + 20 * HOSTS.index(host)
        taken = {address for other in self._model.containers for address in other.fixed_addresses.values()}
        taken |= self._model.requested_addresses
        return min({f"{workloads.FIXED_PREFIX}.{number}" for number in range(first, first + 20)} - taken)

    def _run(self, host: str, network: str) -> str:
        probabilities = {
            f"--network-alias {self._pick(ALIASES)}": 0.3,
            f"-l tulle.allow={self._pick(ALIASES)}:80,outside,{self._pick(CONTAINER_NAMES)}": 0.3,
            self._pick(["--rm", "--restart always"]): 0.6,
            "-p 80": 0.2,
        }
        if not workloads.is_internal(network):
            probabilities[
                f"-l tulle.publish={workloads.publish_label(self._pick(workloads.CONTAINER_PORTS))}"
            ] = 0.3
        if network == workloads.FIXED_NETWORK:
            probabilities[f"--ip {self._unused_address(host)}"] = 0.5
        options = [option for option, probability in probabilities.items() if self._chance(probability)]
        run = f"{host} docker run -d --name {self._unused_name(host)} --network {network}"
        return " ".join((run, *options, workloads.IMAGE))

    def _container_commands(self, container: Container) -> Weighted:
        host, name = container.host, container.name
        if container.id in self._model.orphans:
            yield 30, f"{host} docker rm -f {name}"
            return
        yield 4, f"{host} docker rm -f {name}"
        if container.is_paused:
            yield 40, f"{host} docker unpause {name}"
        elif container.pid:
            yield 10, f"{host} docker {self._pick(['stop', 'kill', 'restart', 'restart', 'pause'])} {name}"
            yield 3, f"{host} crash {name}"
            if container.health:
                yield 12, f"{host} {'unhealthy' if container.is_ready else 'healthy'} {name}"
        else:
            yield 20, f"{host} docker start {name}"
        if container.network_owner:
            return
        # As on its bridge, Podman cannot list its containers after a paused one's networks have changed.
        if not (container.is_podman and container.is_paused):
            yield from self._endpoint_commands(container)
        if container.project:
            compose, service = self._compose(host, container.project), container.service
            yield 5, f"{compose} up -d --no-deps --scale {service}={self._rng.randint(1, 2)} {service}"
            yield 4, f"{compose} down"
            yield 4, f"{compose} {self._pick(['restart', 'stop', f'up -d --force-recreate {service}'])}"
        elif (new_name := self._unused_name(host)) != name:
            yield 4, f"{host} docker rename {name} {new_name}"

    def _endpoint_commands(self, container: Container) -> Weighted:
        """A Compose service keeps the networks of its file."""
        command = f"{container.host} docker network"
        optional = (
            {*NETWORK_OPTIONS, "bridge"}
            if container.project
            else {*NETWORK_OPTIONS, "bridge", SHARED_NETWORK}
        )
        available = optional & {"bridge", *self._cluster.networks(container.host)}
        for network in sorted(available):
            if network in container.configured_networks:
                yield 4, f"{command} disconnect {network} {container.name}"
            else:
                alias = "--alias cache " if network != "bridge" and self._chance(0.4) else ""
                yield 2, f"{command} connect {alias}{network} {container.name}"
