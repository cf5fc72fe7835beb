"""Cuts off the containers that run although another host owns their service."""

from collections.abc import Callable

from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.core.core import Core
from tulle.errors import UserError
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.own_claims import OwnClaims
from tulle.features.claims.subjects import data_holders, data_subject
from tulle.host.concurrency.checks import Check
from tulle.host.containers import netns_lookup
from tulle.host.containers.inbound_block import set_blocked
from tulle.mesh.peername import format_name
from tulle.names.short_names import some_of
from tulle.networks.endpoints import Container
from tulle.problems import Code, Problem, limited
from tulle.resources.containers.record import Claim

MAX_PROBLEMS = 10


class SecondCopies:
    """Blocks their connections. ``refresh`` rebuilds a container's record, which withdraws its names."""

    def __init__(self, core: Core, ledger: Ledger, own: OwnClaims, refresh: Callable[[str], None]) -> None:
        self._core, self._inventory = core, core.inventory
        self._ledger, self._own, self._refresh = ledger, own, refresh
        self._copies: dict[str, ContainerInfo] = {}
        self._blocked: dict[str, Container] = {}
        """By namespace ID."""
        self._maybe_blocked: dict[str, Container] = {}
        """The namespaces that the previous daemon may have blocked."""
        self.check = Check("the block of second copies", self._reconcile)

    def start(self) -> None:
        self._maybe_blocked = self._namespaces([each for each in self._inventory if each.data])
        self._core.runner.spawn(self.check.run())

    def owners_elsewhere(self, container: ContainerInfo) -> list[Claim]:
        """The claims that make a container a second copy."""
        if container.network_of:
            owner = self._inventory.network_owner(container)
            if owner is None or data_subject(owner) is not None:  # then the owner's claim applies to both
                return []
        subject = data_subject(container)
        if subject is None or container.id in self._own.upgraded:
            return []
        return self._ledger.owners_elsewhere(subject)

    def is_cut_off(self, container: ContainerInfo) -> bool:
        """Whether a running container, or a sidecar that clients reach through it, is a second copy."""
        holders = data_holders(container, self._inventory)
        return any(each.state is not RunState.STOPPED and self.owners_elsewhere(each) for each in holders)

    def update(self) -> None:
        """Follow a change of the claims or of the containers."""
        self._find_copies()
        if self._copies or self._blocked:
            self.check.request()

    def _find_copies(self) -> None:
        running = (container for subject in self._own.containers for container in self._own.running(subject))
        before, self._copies = (
            self._copies,
            {each.id: each for each in running if self.owners_elsewhere(each)},
        )
        for container_id in before.keys() ^ self._copies.keys():
            copy = self._copies.get(container_id) or before[container_id]
            self._refresh(self._network_owner(copy).id)

    def _network_owner(self, container: ContainerInfo) -> ContainerInfo:
        return self._inventory.network_owner(container) or container

    def _namespaces(self, containers: list[ContainerInfo]) -> dict[str, Container]:
        endpoints = (
            endpoint
            for each in map(self._network_owner, containers)
            for endpoint in self._inventory.endpoints_of(each)
        )
        return {each.container.namespace: each.container for each in endpoints if each.container.reference}

    async def _reconcile(self) -> None:
        self._find_copies()
        wanted = self._namespaces(list(self._copies.values()))
        for namespace in wanted.keys() - self._blocked.keys():
            await _set_blocked(wanted[namespace], True)
            self._blocked[namespace] = wanted[namespace]
        for known in (self._blocked, self._maybe_blocked):
            for namespace in known.keys() - wanted.keys():
                await _set_blocked(known[namespace], False)
                del known[namespace]

    def problems(self) -> list[Problem]:
        found = []
        for container in sorted(self._copies.values(), key=lambda each: each.name):
            if owners := self.owners_elsewhere(container):
                service, project = container.labels.service, container.labels.project
                hosts = some_of(self._ledger.host_names(owners))
                cut_off = self._network_owner(container).shown if container.network_of else "it"
                facts = (
                    f"{container.shown} is a second copy of the service {service} of {project}, whose data"
                    f" is on {hosts}, so {cut_off} has no DNS names and accepts no connections"
                )
                remedy = (
                    f"run `docker compose up -d --scale {service}=0` here, which keeps its volumes; or, if"
                    f" this host has the right data, run `tulle project claim {project} {service}`"
                )
                peers = tuple(format_name(claim.host) for claim in owners)
                found.append(Problem(Code.SECOND_COPY, facts, remedy, peers))
        return limited(
            found, MAX_PROBLEMS, "containers are second copies", "`tulle project ls` lists the owners"
        )


async def _set_blocked(container: Container, is_blocked: bool) -> None:
    try:
        await set_blocked(container, is_blocked)
    except UserError as error:
        if not netns_lookup.means_gone(error):
            raise
