"""Gives the usual generator the commands of hurried users."""

from collections.abc import Iterator

from stress.operations.generator import FAULTS, Generator, Weighted
from stress.operations.history import CONCURRENTLY, THEN
from stress.operations.hurried.cluster import LATECOMER, HurriedCluster
from stress.operations.hurried.model import HurriedModel
from stress.operations.hurried.workloads import BYSTANDERS, PRODUCTION, STAGING, services_of

_HABITS = ("same-file", "staging", "bystanders", "removal", "moves", "faults", "restores", "ephemeral")


class HurriedGenerator(Generator):
    variants = ("kernel-path", "live-restore", "podman")
    _cluster: HurriedCluster
    _model: HurriedModel

    def steps(self) -> Iterator[str]:
        """Each history omits some habits, so that it gets deeper into the others."""
        self._habits = {habit for habit in _HABITS if self._chance(0.6)}
        if "bystanders" in self._habits:
            yield from (f"{LATECOMER} bystander {name}" for name in BYSTANDERS if self._chance(0.8))
        while True:
            choices = (*self._deployments(), *self._changes_of_hosts())
            weights, steps = zip(*(choice for choice in choices if self._applies(choice[1])), strict=True)
            yield self._rng.choices(steps, weights)[0]

    def _applies(self, step: str) -> bool:
        return self._model.applies(step.partition(THEN)[0])

    def _deployments(self) -> Weighted:
        has_staging = "staging" in self._habits and (self._model.port.owner or self._chance(0.2))
        project = STAGING if has_staging and self._chance(0.35) else PRODUCTION
        version = f"v{self._rng.randint(1, 2)}"
        yield from self._starts(self._pick(self._cluster.present), project, version)
        yield from self._moves(self._pick(self._cluster.present), project, version)
        if members := [container for container in self._model.containers if container.project == project]:
            host = self._pick(members).host
            file = f"{host} compose {project} {version}"
            yield 2, f"{file} down{THEN}{file} up -d"
            yield 2, f"{file} down"
            yield 2, f"{file} down -v"
            yield 3, f"{file} restart"
            yield 1, f"{file} stop{THEN}{host} docker container prune -f"

    def _starts(self, host: str, project: str, version: str) -> Weighted:
        file = f"compose {project} {version}"
        yield 6, f"{host} {file} up -d"
        yield 4, f"{host} {file} up -d {self._pick(list(services_of(version)))}"
        yield 2, f"{host} project-up {project} {version}"
        yield 1, f"{host} one-off {project} {version} {self._pick(['db', 'backup'])}"
        if "same-file" in self._habits:  # as Ansible does
            yield 2, CONCURRENTLY.join(f"{each} {file} up -d" for each in self._cluster.present)
        if "restores" in self._habits:
            other = self._pick([each for each in self._cluster.present if each != host])
            yield 8, f"{host} on-bridge {project}"
            yield 12, f"{host} restore {project}"
            yield 12, f"{host} restore {project} {other}"

    def _moves(self, host: str, project: str, version: str) -> Weighted:
        """An outdated copy is most tempting when its successor disappears."""
        database = self._model.databases[project]
        if host != database.owner and ("moves" in self._habits or database.disputed):
            yield 6, f"{host} claim {project}{THEN}{host} compose {project} {version} up -d db"
        if "moves" in self._habits:
            yield 3, f"{host} claim-port {project}{THEN}{host} compose {project} {version} up -d web"
        if database.outdated and database.owner:
            yield 3, f"{database.owner} compose {project} {version} down -v"
            if "removal" in self._habits:
                yield 4, f"{database.owner} remove"

    def _changes_of_hosts(self) -> Weighted:
        cluster = self._cluster
        host = self._pick(cluster.present)
        yield from ((6, repair) for repair in cluster.repairs())
        join = f"{LATECOMER} join{' ephemeral' if 'ephemeral' in self._habits else ''}"
        yield (10 if self._model.containers else 1), join
        if "bystanders" in self._habits and not cluster.has_podman(host):
            yield 0.5, f"{host} bystander {self._pick(list(BYSTANDERS))}"
        if "removal" in self._habits:
            yield 3, f"{host} remove"
        if "faults" in self._habits:
            yield 8, self._pick(FAULTS).format(host)
