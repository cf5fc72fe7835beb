"""Reports problems with claimed data in ``tulle status``: second copies, refused services that run nowhere,
containers with a separate copy of another host's volume, and lost or outdated data.

A *second copy* is a container that runs although another host owns its data, and is *cut off*: it has no DNS
names and no connections. An ``Obstacle`` has a mount that this host must not use, and the claims against it.

A container has two forms here: ``container`` is the inventory's, and ``local`` is a ``LocalContainer``, with
its mounts. ``local.written`` are the mounts in which it keeps data.
"""

from collections.abc import Iterator

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.observer import Observer
from tulle.features.claims.refusals import claim_command, command, where, writer_of
from tulle.features.claims.second_copies import SecondCopies
from tulle.features.claims.subjects import project_of
from tulle.mesh.peername import format_name
from tulle.problems import Code, Problem, limited
from tulle.resources.containers.data_owners import Cause, Obstacle
from tulle.resources.containers.observations import LocalContainer
from tulle.resources.containers.record import ClaimKind
from tulle.resources.labels import REPLICATED

MAX_PROBLEMS = 10


class ClaimStatus:
    """Finds these problems. An *owner* is the host whose claim on a service or a volume is in effect."""

    def __init__(self, core: Core, ledger: Ledger, observer: Observer, copies: SecondCopies) -> None:
        self._inventory, self._channel = core.inventory, core.runner.node.containers
        self._ledger, self._observer, self._copies = ledger, observer, copies

    def problems(self) -> list[Problem]:
        found = [*self._second_copies(), *self._lost(), *self._outdated()]
        for project in sorted(self._observer.projects):
            if self._ledger.of(project).claims:
                found += self._of_containers(project)
        return limited(
            found, MAX_PROBLEMS, "services have this problem", "`tulle project ls` lists the owners"
        )

    def _second_copies(self) -> Iterator[Problem]:
        for container in sorted(self._copies.all(), key=lambda each: each.name):
            if (obstacle := self._copies.obstacle(container)) is None:
                continue
            project, local = project_of(container), self._observer.current(container)
            # For a sidecar (``network_of``), the container whose network namespace it uses is cut off.
            main = self._inventory.network_owner(container) or container
            facts = (
                f"{container.shown} is a second copy of the service {local.service} of {project}, whose data"
                f" {self._place(obstacle)}, so {main.shown if container.network_of else 'it'} has no DNS"
                " names and no connections"
            )
            remedy = f"run {_stop(container)} here"
            if not self._ledger.is_ephemeral:
                service_to_claim = writer_of(obstacle, local, siblings=())
                claim = claim_command(project, service_to_claim)
                remedy += f"; or, if this host has the right data, run {claim}"
            yield Problem(Code.SECOND_COPY, facts, remedy, self._peers(obstacle))

    def _of_containers(self, project: str) -> Iterator[Problem]:
        """The services that were refused their first start, and those that use a separate copy."""
        owners, me, containers = self._ledger.of(project), self._ledger.me, self._observer.containers(project)
        # One container stands for each service: a running one, if there is any.
        by_service = {each.service: each for each in sorted(containers, key=lambda each: each.runs)}
        for local in by_service.values():
            if (container := self._inventory.get(local.id)) is None:
                continue
            if not local.has_run and not local.is_one_off:
                obstacle = owners.refusal(me, self._observer.current(container), containers)
                # Gossip lacks sidecars (``network_of``), so another host may well run this one.
                if obstacle and not container.network_of and self._runs_nowhere(project, local, obstacle):
                    yield self._refused(project, local, obstacle)
            elif self._may_use_separate_copy(project, local):
                # ``with_borrowed`` adds the anonymous volumes that it gets by Compose's ``volumes_from``.
                foreign = owners.foreign_mounts(me, local.with_borrowed(containers))
                obstacle = next(foreign, None) or self._shared(project, local)
                if obstacle is not None:
                    yield self._separate(container, local, obstacle)

    def _may_use_separate_copy(self, project: str, local: LocalContainer) -> bool:
        """Whether a container would not be cut off for using another host's volume: this host owns its
        service, or it has no tulle network. An owner's job, such as a backup, is included after it exits."""
        is_owner = self._ledger.of(project).is_owner(self._ledger.me, local.service)
        if local.runs:
            return is_owner or not local.uses_tulle
        return is_owner and local.has_run and bool(local.written)

    def _shared(self, project: str, local: LocalContainer) -> Obstacle | None:
        """A volume of the container that both this host and another host own. 0.16 allowed that for different
        services or container names.

        A claim that ``is_shared`` is ignored: its service already ran on several hosts, so it does not block
        a host with a claim of its own.
        """
        owners, me = self._ledger.of(project), self._ledger.me
        for mount in local.written:
            others = [
                claim for claim in owners.of_volume(mount.volume) if claim.host != me and not claim.is_shared
            ]
            if others:
                return Obstacle(Cause.ELSEWHERE, mount, others)
        return None

    def _runs_nowhere(self, project: str, local: LocalContainer, obstacle: Obstacle) -> bool:
        """Whether other services of its project have containers in the cluster, and this one has none.

        On the hosts with its data, a container that is only known as created suffices: a short job exits
        before its record changes.
        """
        with_data = {claim.host for claim in obstacle.claims} - {self._ledger.me}
        all_records = self._channel.of_project(project, with_created=True)
        beside_data = (record for record in all_records if record.host in with_data)
        records = [*self._channel.of_project(project), *beside_data]
        services = {record.service for record in records if not record.is_one_off}
        return bool(services) and local.service not in services

    def _refused(self, project: str, local: LocalContainer, obstacle: Obstacle) -> Problem:
        facts = (
            f"the service {local.service} of {project} runs nowhere: this host refuses it, because its data"
            f" {self._place(obstacle)}"
        )
        remedy = "start it on the host with its data"
        if not self._ledger.is_ephemeral and (to_claim := writer_of(obstacle, local, siblings=())):
            remedy += f"; or put the data here, and run {claim_command(project, to_claim)}"
        return Problem(Code.SERVICE_REFUSED, facts, remedy, topic=f"{project} {local.service}")

    def _separate(self, container: ContainerInfo, local: LocalContainer, obstacle: Obstacle) -> Problem:
        """The problem of a separate copy. A container that only reads the copy, or runs without a tulle
        network, should move to the data. For any other, separate data may be what the user wants."""
        facts = (
            f"{container.shown} uses a separate copy of {obstacle.mount.volume.shown}, whose data"
            f" {self._place(obstacle)}"
        )
        if local.written and (local.uses_tulle or not local.runs):
            remedy = (
                "if the services must see the same files, run them on one host; otherwise give each its own"
                f" volume, or the label {REPLICATED}=true"
            )
            return Problem(Code.SEPARATE_VOLUME, facts, remedy)
        reason = "it ran like that before the upgrade" if local.uses_tulle else "it has no tulle network"
        remedy = f"run {_stop(container)} here, and start {local.service} on the host with the data"
        return Problem(Code.STALE_VOLUME, f"{facts}; it is not cut off, because {reason}", remedy)

    def _lost(self) -> Iterator[Problem]:
        for project in self._ledger.projects(ClaimKind.LOST):
            owners = self._ledger.of(project)
            # The claims that are still in effect, although their hosts have left the cluster.
            for claim in (each for each in owners.standing if each in owners.lost):
                service = claim.service
                yield Problem(
                    Code.DATA_LOST,
                    f"the data of the service {service} of {project} ({claim.detail}) has left the cluster"
                    f" with {self._ledger.host_name(claim)}",
                    f"restore it on a host, and run {claim_command(project, service)} there; or run"
                    f" {command('tulle', 'project', 'release', project, service)} to start without it",
                    topic=f"{project} {service}",
                )

    def _outdated(self) -> Iterator[Problem]:
        """This host's copies that have lost against another host's copy. An OUTDATED claim marks each."""
        for mark in self._channel.claims(ClaimKind.OUTDATED):
            # The owner of a service may use a separate copy of another host's volume.
            is_in_use = self._ledger.of(mark.project).is_owner(mark.host, mark.service)
            if mark.host == self._ledger.me and not (mark.is_released or is_in_use):
                facts = (
                    f"the data of {mark.service} of {mark.project} on this host is outdated ({mark.detail})"
                )
                yield Problem(Code.OUTDATED_COPY, facts, "delete it when you no longer need it")

    def _place(self, obstacle: Obstacle) -> str:
        """The end of a sentence about the data, such as "is on h1 (the volume shop_data)"."""
        if obstacle.cause is Cause.OUTDATED:
            return "is outdated here, and has no owner"
        return f"is {where(obstacle, self._ledger)}"

    def _peers(self, obstacle: Obstacle) -> tuple[str, ...]:
        return tuple(format_name(claim.host) for claim in obstacle.claims if claim.host != self._ledger.me)


def _stop(container: ContainerInfo) -> str:
    return command(container.runtime, "stop", container.shown)
