"""Cuts off *second copies*: containers that run although another host owns their data, or although their
local data is outdated.

tulle cannot refuse every start, as at boot or in a partition. It does not stop such a container, but
withdraws its DNS names and published ports, and blocks its connections with nftables rules in its network
namespace.
"""

from collections.abc import Callable, Iterable

from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.core.core import Core
from tulle.errors import UserError
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.observer import Observer
from tulle.features.claims.subjects import project_of
from tulle.host.concurrency.checks import Check
from tulle.host.containers import netns_lookup
from tulle.host.containers.inbound_block import set_blocked
from tulle.networks.container_reference import RuntimeId
from tulle.networks.endpoints import Container
from tulle.resources.containers.data_owners import Obstacle


class SecondCopies:
    """Tracks this host's second copies, and blocks their network namespaces.

    ``ledger`` has the claims of all hosts. ``observer`` describes this host's containers with their mounts.
    ``refresh`` rebuilds the record of the container with a given ID, from which its names and ports follow.
    """

    def __init__(
        self, core: Core, ledger: Ledger, observer: Observer, refresh: Callable[[str], None]
    ) -> None:
        self._core, self._inventory = core, core.inventory
        self._ledger, self._observer, self._refresh = ledger, observer, refresh
        self._copies: dict[str, dict[RuntimeId, ContainerInfo]] = {}  # by project and ID
        self._blocked: dict[str, Container] = {}
        """The network namespaces that this daemon has blocked, by namespace ID."""
        self._maybe_blocked: dict[str, Container] = {}
        """The namespaces that the previous daemon may have blocked: those of all containers with data.
        ``_reconcile`` unblocks and forgets each namespace that has no second copy."""
        self.check = Check("the block of second copies", self._reconcile)

    def start(self) -> None:
        with_data = (each for each in self._inventory if each.data or each.other_mounts or each.is_data_store)
        self._maybe_blocked = self._namespaces(with_data)
        self._core.runner.spawn(self.check.run())

    def obstacle(self, container: ContainerInfo) -> Obstacle | None:
        """Why a container is a second copy, or would be if it ran; None if it is not."""
        if not (project := project_of(container)) or not self._ledger.of(project).claims:
            return None
        local = self._observer.current(container)
        if self._observer.is_tolerated(local):  # it already ran under 0.16, which saw no data in it
            return None
        is_sidecar = bool(container.network_of)
        if is_sidecar and self.shields_sidecars(self._network_owner(container)):
            return None
        return self._ledger.of(project).obstacle(self._ledger.me, local)

    def shields_sidecars(self, container: ContainerInfo) -> bool:
        """Whether a container's sidecars are exempt from refusals and cut-offs, because this host owns its
        service.

        A sidecar (``network_mode: service:NAME``) shares the container's network namespace. Cutting the
        sidecar off would cut off the container too, and the host that owns a service must always serve it.
        """
        return self._ledger.of(project_of(container)).is_owner(self._ledger.me, container.labels.service)

    def is_cut_off(self, container: ContainerInfo) -> bool:
        """Whether a running container, or a sidecar that clients reach through it, is a second copy."""
        members = container, *self._inventory.sidecars_of(container)
        return any(each.state is not RunState.STOPPED and self.obstacle(each) for each in members)

    def update(self, project: str) -> None:
        """Follow a change of a project's claims or containers."""
        local = (each for each in self._observer.containers(project) if each.runs and each.uses_tulle)
        running = filter(None, (self._inventory.get(each.id) for each in local))
        before = self._copies.pop(project, {})
        copies = {each.id: each for each in running if self.obstacle(each)}
        if copies:
            self._copies[project] = copies
        for container_id in before.keys() ^ copies.keys():  # it has become a second copy, or no longer is one
            changed = copies.get(container_id) or before[container_id]
            self._refresh(self._network_owner(changed).id)
        if copies or before:
            self.check.request()

    def all(self) -> list[ContainerInfo]:
        return [container for copies in self._copies.values() for container in copies.values()]

    def _network_owner(self, container: ContainerInfo) -> ContainerInfo:
        """For a sidecar, the container whose network namespace it uses; otherwise the container itself."""
        return self._inventory.network_owner(container) or container

    def _namespaces(self, containers: Iterable[ContainerInfo]) -> dict[str, Container]:
        """The network namespaces in which these containers have tulle endpoints, by namespace ID.

        A namespace is left out until the engine has reported its name or file (``reference``).
        """
        endpoints = (
            endpoint
            for each in map(self._network_owner, containers)
            for endpoint in self._inventory.endpoints_of(each)
        )
        return {each.container.namespace: each.container for each in endpoints if each.container.reference}

    async def _reconcile(self) -> None:
        wanted = self._namespaces(self._inventory.get(each.id) or each for each in self.all())
        for namespace in wanted.keys() - self._blocked.keys():
            await _set_blocked(wanted[namespace], is_blocked=True)
            self._blocked[namespace] = wanted[namespace]
        for known in (self._blocked, self._maybe_blocked):
            for namespace in known.keys() - wanted.keys():
                await _set_blocked(known[namespace], is_blocked=False)
                del known[namespace]


async def _set_blocked(container: Container, is_blocked: bool) -> None:
    try:
        await set_blocked(container, is_blocked)
    except UserError as error:
        if not netns_lookup.means_gone(error):
            raise
