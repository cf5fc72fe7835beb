"""Connects the claims to the daemon: refuses starts, marks the records of second copies, and reports
problems.

A *claim* says that a Compose project's name, data or port belongs to one host or project. A *second copy* is
a container that runs although another host has its service's data. The package's docstring explains both.

The feature's hooks pass the work on to these parts:

- ``Ledger`` has the claims of all hosts. ``of(project)`` tells who owns a project's data.
- ``Observer`` has each project's containers on this host, as ``LocalContainer`` values with their mounts.
- ``OwnClaims`` makes and ends this host's claims. ``request(project)`` has it plan a project's claims again.
- ``SecondCopies`` finds this host's second copies, and *cuts them off*: they lose their DNS names, their
  published ports and their connections.

An ``Obstacle`` says why a container's data does not allow it to run here. A *sidecar*
(``network_mode: service:NAME``) uses the network namespace of another container.
"""

from collections.abc import Iterable

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.core.feature import Feature, Routes, start_refusal
from tulle.features.claims import refusals
from tulle.features.claims.commands import ProjectCommands
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.observer import Observer
from tulle.features.claims.own_claims import OwnClaims
from tulle.features.claims.routes import ClaimRoutes
from tulle.features.claims.second_copies import SecondCopies
from tulle.features.claims.status import ClaimStatus
from tulle.features.claims.subjects import project_of
from tulle.host.containers.local_data import DataMount
from tulle.networks.endpoints import Change
from tulle.node.node_events import ContainersChanged, HostsChanged
from tulle.problems import Problem
from tulle.resources.containers.data_owners import Obstacle
from tulle.resources.containers.observations import LocalContainer
from tulle.resources.containers.record import ContainerRecord
from tulle.resources.port_forms import LABEL as PUBLISH


class Claims(Feature):
    def __init__(self, core: Core) -> None:
        self._core, self._inventory, self._ledger = core, core.inventory, Ledger(core.runner.node)
        self._observer = Observer(core, self._ledger)
        self._copies = SecondCopies(
            core, self._ledger, self._observer, refresh=core.container_records.refresh
        )
        self._own = OwnClaims(core, self._ledger, self._observer, planned=self._copies.update)
        self._status = ClaimStatus(core, self._ledger, self._observer, self._copies)
        self._commands = ProjectCommands(core.runner, self._ledger, self._observer, self._own)
        core.runner.subscribe(ContainersChanged, lambda _: self._own.containers_changed())
        core.runner.subscribe(HostsChanged, lambda _: self._own.hosts_changed())
        core.inventory.volume_listeners.append(self._volumes_listed)

    def routes(self) -> Routes:
        return ClaimRoutes(self._commands).routes()

    async def start(self) -> None:
        await self._own.start()
        self._copies.start()

    def refuses_start(self, container: ContainerInfo) -> str:
        project = project_of(container)
        if not project or not self._ledger.of(project).claims:
            return ""
        if reason := refusals.name_in_use(container, self._ledger):
            return reason
        if (blocked := self._blocked(container)) is None:
            return ""
        local, obstacle = blocked
        siblings = self._observer.containers(project)
        # The message suggests `tulle project up`. Where that cannot work, ``up_command`` is "", and the
        # message suggests a Compose command for the services that may start here.
        up_command = refusals.project_up(container)
        startable = [] if up_command else self._startable(container)
        first_step = refusals.first_step(container, up_command, startable)
        return refusals.data_elsewhere(container, local, obstacle, siblings, first_step, self._ledger)

    def _blocked(self, container: ContainerInfo) -> tuple[LocalContainer, Obstacle] | None:
        """The container, or a sidecar of it, that must not start here, and why; None if all may start.

        A sidecar cannot be refused, because Docker asks no network driver at its start. But Compose creates
        all containers before it starts the first. So tulle refuses the container whose network the sidecar
        would use.

        There are two exceptions. A container *shields* its sidecars if this host owns its service, because an
        owner must always serve. And a container in which tulle 0.16 saw no data is *tolerated* after the
        upgrade, until it has its claim.
        """
        project = project_of(container)
        owners, siblings = self._ledger.of(project), self._observer.containers(project)
        sidecars = [] if self._copies.shields_sidecars(container) else self._inventory.sidecars_of(container)
        for local in map(self._observer.current, (container, *sidecars)):
            obstacle = owners.refusal(self._ledger.me, local, siblings)
            if obstacle is not None and not self._observer.is_tolerated(local):
                return local, obstacle
        return None

    def _startable(self, refused: ContainerInfo) -> list[str]:
        """The project's other services that have a container here, and that no feature would refuse."""
        allowed, blocked = set[str](), {refused.labels.service}
        other_refusal = start_refusal([feature for feature in self._core.features if feature is not self])
        for local in self._observer.containers(project_of(refused)):
            if not local.is_one_off and (container := self._inventory.get(local.id)) is not None:
                owner = self._inventory.network_owner(container) or container  # a sidecar needs its owner
                is_refused = self._blocked(owner) or other_refusal(owner)
                (blocked if is_refused else allowed).add(local.service)
        return sorted(allowed - blocked)

    def complete_record(self, container: ContainerInfo, record: ContainerRecord) -> ContainerRecord:
        if PUBLISH in container.labels.own:  # the new record may serve other ports
            self._own.request(container.labels.project)
        # Only a project's containers can be second copies. But any container is cut off with its sidecar.
        if not record.runs or not (project_of(container) or self._inventory.sidecars_of(container)):
            return record
        # The named volumes in which it keeps no data. Volumes with data are in the claims.
        named = (mount.volume for mount in container.other_mounts or () if mount.is_named_volume)
        return structs.replace(
            record, is_second_copy=self._copies.is_cut_off(container), volumes=tuple(named)
        )

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        self._own.container_changed(before, after)
        if after is not None and after.runs and self._copies.obstacle(after):
            self._copies.update(project_of(after))

    def endpoint_changed(self, change: Change) -> None:
        """Look at the endpoint's container again. Podman describes a container before it has an endpoint, so
        ``container_changed`` alone would miss that it now runs on a tulle network."""
        endpoint = change.endpoints[-1]  # after the change; or before it, if it was removed
        if (container := self._inventory.of(endpoint)) is not None:
            for each in filter(project_of, (container, *self._inventory.sidecars_of(container))):
                self.container_changed(each, each)

    def shared_state_changed(self) -> None:
        self._own.names_changed()  # a claim on a port depends on its queue, which DNS names can change

    def _volumes_listed(self, volumes: Iterable[tuple[str, DataMount]]) -> None:
        self._own.request(*self._observer.volumes_listed(volumes))

    def problems(self) -> list[Problem]:
        return self._status.problems()
