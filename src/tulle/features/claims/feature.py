"""Plugs the claims into the daemon's starts of containers, records, routes and status."""

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.core.feature import Feature, Routes
from tulle.features.claims import refusals
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.own_claims import OwnClaims
from tulle.features.claims.routes import ClaimRoutes
from tulle.features.claims.second_copies import SecondCopies
from tulle.features.claims.subjects import data_holders
from tulle.features.claims.takeover import Takeovers
from tulle.features.claims.unclaimed_data import UnclaimedData
from tulle.networks.endpoints import Change
from tulle.node.node_events import ContainersChanged, HostsChanged
from tulle.problems import Problem
from tulle.resources.containers.record import ContainerRecord


class Claims(Feature):
    def __init__(self, core: Core) -> None:
        self._inventory, self._ledger = core.inventory, Ledger(core.runner.node)
        self._own = OwnClaims(core, self._ledger, lambda: self._copies.update())
        self._copies: SecondCopies = SecondCopies(
            core, self._ledger, self._own, core.container_records.refresh
        )
        self._unclaimed = UnclaimedData(core, self._ledger)
        self._takeovers = Takeovers(core.runner, self._ledger, self._own)
        core.runner.subscribe(ContainersChanged, self._records_changed)
        core.runner.subscribe(HostsChanged, lambda _: self._own.hosts_changed())

    def routes(self) -> Routes:
        return ClaimRoutes(self._takeovers).routes()

    async def start(self) -> None:
        await self._own.start()
        self._copies.start()
        self._unclaimed.start()

    def refuses_start(self, container: ContainerInfo) -> str:
        """Docker asks no driver when a sidecar starts. But Compose creates all containers before it starts
        the first, so the container whose network the sidecar would use is refused instead."""
        if not container.labels.project or container.id in self._own.upgraded:
            return ""
        holders = (
            structs.replace(holder, hostname=container.hostname)  # a sidecar gets it when it starts
            for holder in data_holders(container, self._inventory)
            if holder.id not in self._own.upgraded
        )
        reasons = (refusals.data_elsewhere(holder, self._ledger) for holder in holders)
        return refusals.name_in_use(container, self._ledger) or next(filter(None, reasons), "")

    def complete_record(self, container: ContainerInfo, record: ContainerRecord) -> ContainerRecord:
        is_copy = record.runs and self._copies.is_cut_off(container)
        return structs.replace(record, is_second_copy=True) if is_copy else record

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        self._own.container_changed(before, after)
        if after is not None and after.runs and self._copies.owners_elsewhere(after):
            self._copies.update()
        if after is None or not (after.runs and self._inventory.endpoints_of(after)):  # else it claims
            self._unclaimed.container_changed(before, after)

    def endpoint_changed(self, change: Change) -> None:
        """Podman describes a container before it has an endpoint, and Docker afterwards."""
        container = self._inventory.of(change.endpoints[-1])
        if container is not None and container.labels.project:
            self.container_changed(container, container)

    def _records_changed(self, event: ContainersChanged) -> None:
        if event.claims:
            self._own.check.request()
            self._unclaimed.claims_changed()
            self._copies.update()

    def problems(self) -> list[Problem]:
        return self._copies.problems()
