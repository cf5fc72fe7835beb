"""One host with the real feature, inventory and gossip channel, and directories on the real disk."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from core.containers.records_rig import ME, RecordsRig, service
from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, RunState, Runtime, with_data
from tulle.core.containers.project_names import ProjectNames
from tulle.core.containers.records import Complete
from tulle.core.core import Core
from tulle.core.node.runner import now
from tulle.events import Save
from tulle.features.claims.feature import Claims
from tulle.host.containers.local_data import DataMount
from tulle.host.state.store import Record
from tulle.mesh.peername import PeerName
from tulle.node.hosts import Host, Hosts, Role
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.claims import with_volumes
from tulle.resources.containers.record import Claim, ClaimKind, HostRecord, Storage, Volume
from tulle.resources.labels import PROJECT

OTHER = PeerName(2)


def claim_on(subject: str, *names: str, **fields: Any) -> Claim:
    """A claim on named volumes."""
    volumes = (Volume(storage=Storage.NAMED, key=name, shown=f"the volume {name}") for name in names)
    fields = {"kind": ClaimKind.DATA, "project": "shop"} | fields
    return with_volumes(Claim(subject=subject, volumes=(), **fields), volumes)


class Site:
    """The project ``shop`` is in ``directory``. ``other`` is the channel of the host h2."""

    def __init__(self, root: Path) -> None:
        self.root, self.directory = root, root / "shop"
        self.rig, self.other = RecordsRig(), ContainersChannel(HostRecord(host=OTHER, name="h2"))
        self.completers: list[Complete] = []
        """Those of the features after the claims."""
        self.role, self.connected = Role.PERMANENT, {ME, OTHER}
        self.records: dict[tuple[str, str], Record] = {}
        self._tasks: list[asyncio.Task[None]] = []
        hosts = self.rig.node.hosts = Mock(Hosts, me=ME, is_connected=self.connected.__contains__)
        hosts.__getitem__ = lambda _, host: self._host(host)
        self.rig.runner.spawn = lambda work: self._tasks.append(asyncio.create_task(work))
        self.rig.runner.saved = lambda: asyncio.sleep(0)

    def _host(self, host: PeerName) -> Host:
        known = Mock(Host, role=self.role if host == ME else Role.PERMANENT)
        known.name = f"h{host}"
        return known

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Site]:
        rig, projects = self.rig, Mock(ProjectNames, uses_tulle=lambda container: True)
        core = Mock(
            Core, runner=rig.runner, inventory=rig.inventory, containers=rig.containers, keep=self._keep
        )
        core.configure_mock(
            records=list(self.records.values()), container_records=rig.records, projects=projects
        )
        self.feature = Claims(core)
        core.features = [self.feature]
        rig.inventory.listeners.append(self.feature.container_changed)
        rig.completers += [self.feature.complete_record, *self.completers]
        self.feature._copies.start = lambda: None  # there is no network namespace to block
        try:
            await self.feature.start()
            await self.idle()
            yield self
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def _keep(self, save: Save) -> None:
        self.records.pop((save.kind, save.key), None)
        if save.value is not None:
            self.records[save.kind, save.key] = Record(save.kind, save.key, save.value)

    async def idle(self) -> None:
        await asyncio.sleep(0)
        for _ in range(3):  # a plan causes another one
            assert await self.feature._own.check.catch_up()

    def container(
        self, name: str, *mounts: str, labels: dict[str, str] | None = None, **fields: Any
    ) -> ContainerInfo:
        """A container that Compose has created. ``mounts`` are as in a Compose file."""
        found = []
        for mount in mounts:
            source, target, *options = mount.split(":")
            is_volume = not source.startswith((".", "/"))
            path = self.root / "volumes" / source if is_volume else self.directory / source
            path.mkdir(parents=True, exist_ok=True)
            found.append(
                DataMount(str(path), source if is_volume else "", target, False, "ro" in options, is_volume)
            )
        labels = {f"{PROJECT}.working_dir": str(self.directory)} | (labels or {})
        ports, fields = (
            fields.pop("ports", ()),
            {"state": RunState.STOPPED, "runtime": Runtime.DOCKER} | fields,
        )
        container = structs.replace(service(f"{name}-1", "shop", labels, **fields), name=f"shop-{name}-1")
        return with_data(container, found, ports)

    async def create(self, container: ContainerInfo) -> str:
        """Returns the refusal of its start."""
        self.rig.inventory.put(container)
        await self.idle()
        return self.feature.refuses_start(container)

    async def run(self, container: ContainerInfo) -> None:
        """Start it, whether or not that would be refused."""
        self.rig.connect(container.id)
        self.rig.inventory.put(structs.replace(container, state=RunState.RUNNING, has_run=True))
        await self.idle()

    def hear(self, *claims: Claim) -> None:
        for claim in claims:
            self.other.claim(claim)
        for payload in self.other.encode_all("weave", now()):
            self.rig.channel.merge("weave", payload, OTHER, False, now())

    def own(self, kind: ClaimKind = ClaimKind.DATA) -> Iterable[Claim]:
        return [claim for claim in self.rig.channel.claims(kind) if claim.host == ME]
