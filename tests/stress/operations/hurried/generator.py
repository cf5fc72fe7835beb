"""Gives the usual generator the commands of hurried users."""

from collections.abc import Iterator

from stress.operations.generator import FAULTS, Generator, Weighted
from stress.operations.history import CONCURRENTLY, THEN
from stress.operations.hurried.cluster import LATECOMER, HurriedCluster
from stress.operations.hurried.model import HurriedModel
from stress.operations.hurried.workloads import BYSTANDERS, PRODUCTION, STAGING

_HABITS = ("same-file", "staging", "bystanders", "removal", "moves", "faults", "bridge")


class HurriedGenerator(Generator):
    variants = ("kernel-path", "live-restore", "podman")
    _cluster: HurriedCluster
    _model: HurriedModel

    def steps(self) -> Iterator[str]:
        """Each history omits some habits, because a history ends at its first finding."""
        self._habits = {habit for habit in _HABITS if self._chance(0.6)}
        if "bystanders" in self._habits:
            yield from (f"{LATECOMER} bystander {name}" for name in BYSTANDERS if self._chance(0.8))
        while True:
            weights, steps = zip(*self._deployments(), *self._changes_of_hosts(), strict=True)
            yield self._rng.choices(steps, weights)[0]

    def _file(self, host: str, project: str) -> str:
        return f"{host} compose {project} v{self._rng.randint(1, 2)}"

    def _up(self, host: str, project: str) -> str:
        """Without the habit, a user has read which host has the database."""
        holders = self._model.databases[project].holders
        is_careful = "same-file" not in self._habits or self._chance(0.3)
        return (
            f"{self._file(host, project)} up -d{' --scale db=0' if is_careful and holders - {host} else ''}"
        )

    def _deployments(self) -> Weighted:
        has_staging = "staging" in self._habits and (self._model.port_owner or self._chance(0.2))
        project = STAGING if has_staging and self._chance(0.35) else PRODUCTION
        hosts = self._cluster.present
        host, owner = self._pick(hosts), self._model.databases[project].owner
        file, up = self._file(host, project), self._up(host, project)
        yield 6, up
        if "same-file" in self._habits:  # as Ansible does
            yield 3, CONCURRENTLY.join(f"{self._file(each, project)} up -d" for each in hosts)
        if "bridge" in self._habits and self._model.is_new(project):
            yield 20, f"{host} {self._pick(['on-bridge', 'restore'])} {project}"
        if owner in hosts:
            yield 2, self._up(owner, project)
        if any((one.host, one.project) == (host, project) for one in self._model.containers):
            yield 3, f"{file} down{THEN}{up}"
            yield 2, f"{file} down"
            yield 1, f"{file} down -v"
            yield 2, f"{file} restart"
            yield 2, f"{file} stop{THEN}{host} docker container prune -f"
        if "moves" in self._habits and owner not in ("", host):
            yield 3, f"{host} claim {project}{THEN}{file} up -d"

    def _changes_of_hosts(self) -> Weighted:
        cluster = self._cluster
        host = self._pick(cluster.present)
        yield from ((6, repair) for repair in cluster.repairs())
        if cluster.applies(f"{LATECOMER} join"):
            yield (8 if self._model.containers else 1), f"{LATECOMER} join"
        if "bystanders" in self._habits and not cluster.has_podman(host):
            yield 1, f"{host} bystander {self._pick(list(BYSTANDERS))}"
        if "removal" in self._habits and cluster.applies(f"{host} remove"):
            yield 4, f"{host} remove"
        if "faults" in self._habits:
            yield 7, self._pick(FAULTS).format(host)
