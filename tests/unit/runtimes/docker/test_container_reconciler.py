"""The reconciler with engines in states that are hard to produce with real ones: unreachable, slow,
inconsistent."""

import asyncio
from collections.abc import Callable
from ipaddress import IPv4Interface
from typing import Any, cast
from unittest.mock import Mock

import pytest
from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames, FakePublished, FakeVeths

from tulle.core.containers import Containers, takeover
from tulle.core.containers.attachments import Attachment, Attachments
from tulle.core.requests import AttachRequest, DetachRequest
from tulle.errors import StorageError, UserError
from tulle.events import Save
from tulle.host.containers.endpoint_events import EndpointEvents
from tulle.host.state.store import Record
from tulle.networks.address_arguments import ManualAddress
from tulle.networks.container_reference import ContainerRef
from tulle.networks.endpoints import Container
from tulle.networks.network import SHARED
from tulle.runtimes.docker.client import (
    Actor,
    Config,
    DockerClient,
    EndpointSettings,
    EngineRefused,
    EngineUnreachable,
    Event,
    HostConfig,
    Inspected,
    NetworkSettings,
    State,
)
from tulle.runtimes.docker.container_reconciler import ContainerReconciler
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of

ID = "ab" * 32
RUNS, STOPPED = State(running=True, pid=77), State()
ADDRESS = IPv4Interface("10.40.0.1/16")


class FakeEngine(DockerClient):
    """Knows one container, in ``state``; None: none, and an exception is raised by every request."""

    def __init__(self) -> None:
        self.state: State | Exception | None = RUNS
        self.asked = 0
        self.networks = NetworkSettings()

    async def inspect(self, container: str) -> Inspected:
        self.asked += 1
        if isinstance(self.state, Exception):
            raise self.state
        if self.state is None or not (ID.startswith(container) or container == "web"):
            raise EngineRefused("No such container", 404)
        return Inspected(
            ID,
            "/web",
            self.state,
            config=Config(hostname=ID[:12]),
            host_config=HostConfig("default"),
            network_settings=self.networks,
        )


class Disk:
    """Records as a store would have them."""

    def __init__(self) -> None:
        self.records: dict[tuple[str, str], bytes] = {}
        self.full = False

    def keep(self, record: Save) -> None:
        self.records.pop((record.kind, record.key), None)
        if record.value is not None:
            self.records[record.kind, record.key] = record.value

    async def saved(self) -> None:
        if self.full:
            raise StorageError("the disk is full")

    def load(self) -> list[Record]:
        return [Record(kind, key, value) for (kind, key), value in self.records.items()]


class Rig:
    """A reconciler among fakes. ``restart_daemon`` keeps the disk and the kernel, and forgets the rest."""

    def __init__(self) -> None:
        self.addresses, self.names = FakeAddresses(), FakeNames()
        self.veths, self.engine, self.disk = FakeVeths(), FakeEngine(), Disk()
        self.restart_daemon()

    def restart_daemon(self) -> None:
        parts = (
            self.addresses,
            self.names,
            FakeFiles(),
            self.veths,
            Mock(**SHARED_ONLY),
        )
        self.veths.events = EndpointEvents()
        attachments = Attachments(self.disk.load(), self.disk.keep, self.disk.saved)
        self.containers = Containers(*cast(Any, parts), attachments, cast(Any, FakePublished()))
        self.reconciler: ContainerReconciler = ContainerReconciler(
            cast(Any, self.engine), self.containers, "tulle.internal."
        )

    @property
    def record(self) -> Attachment | None:
        return self.containers.attachments.get(ID, SHARED)

    async def find(self, reference: str, ident: str | None = None) -> Container:
        return self.expect(reference, ident)

    def expect(self, reference: str, ident: str | None = None) -> Container:
        return Container(ident or reference, f"ns-{ident}", reference)

    async def attach(self, *specs: Any, **changes: Any) -> list[IPv4Interface]:
        return await self.reconciler.attach(AttachRequest(ContainerRef("web", "", None), specs, **changes))

    async def interface_goes(self) -> None:
        self.veths.lose_interface(self.veths.there[ID])
        await self.containers.differences(True)

    async def look(self) -> None:
        """A look, to its end."""
        before = self.engine.asked
        self.reconciler._rechecks.request(self.reconciler._check, ID)
        await until(lambda: self.engine.asked > before)
        for _ in range(50):
            await asyncio.sleep(0)

    @property
    def held(self) -> list[IPv4Interface]:
        return list(self.addresses.held().get(ID, ()))


async def until(true: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        for _ in iter(lambda: bool(true()), True):
            await asyncio.sleep(0)


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Rig:
    made = Rig()
    monkeypatch.setattr("tulle.host.containers.netns_lookup.find_container", made.find)
    monkeypatch.setattr("tulle.host.containers.netns_lookup.expect_container", made.expect)
    monkeypatch.setattr("tulle.runtimes.docker.container_reconciler.GRACE_PERIOD", 0.0)
    return made


async def test_an_exited_container_keeps_its_addresses_briefly_but_not_its_name(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    await rig.attach()
    assert rig.names.holders() == [ID]
    monkeypatch.setattr("tulle.runtimes.docker.container_reconciler.GRACE_PERIOD", 1000.0)
    rig.engine.state = STOPPED
    await rig.interface_goes()
    assert rig.names.holders() == []
    await rig.look()
    assert rig.held == [ADDRESS]
    monkeypatch.setattr("tulle.runtimes.docker.container_reconciler.GRACE_PERIOD", 0.0)
    await rig.look()
    assert rig.held == []
    rig.engine.state = RUNS
    await rig.look()
    assert (rig.held, rig.names.holders()) == ([ADDRESS], [ID])


async def test_a_container_with_a_restart_policy_keeps_its_addresses(rig: Rig) -> None:
    await rig.attach()
    rig.engine.state = State(running=True, restarting=True)
    await rig.interface_goes()
    await rig.look()
    await rig.look()
    assert (rig.held, rig.names.holders()) == ([ADDRESS], [])


async def test_a_removed_interface_is_restored(rig: Rig) -> None:
    await rig.attach()
    await rig.interface_goes()
    await until(lambda: rig.veths.there and rig.names.holders())
    assert rig.veths.there[ID].addresses == (ADDRESS,)


async def test_without_an_engine_the_kernel_decides(rig: Rig) -> None:
    await rig.attach()
    rig.engine.state = EngineUnreachable("/docker.sock", "it ended")
    await rig.interface_goes()
    await until(lambda: not rig.held)
    assert rig.record, "it may come back with the engine"


async def test_after_a_boot_addresses_wait_for_the_engine(rig: Rig) -> None:
    await rig.attach()
    rig.veths.endpoints.remove(rig.veths.there[ID].veth)
    rig.engine.state = EngineUnreachable("/docker.sock", "no such file")
    rig.restart_daemon()
    await takeover.compare_addresses(rig.containers)
    await rig.look()
    assert rig.held == [ADDRESS]
    rig.engine.state = RUNS
    await rig.look()
    assert rig.veths.there[ID].addresses == (ADDRESS,)


async def test_a_container_that_docker_has_forgotten_is_forgotten(rig: Rig) -> None:
    await rig.attach()
    rig.engine.state = None
    await rig.look()
    assert (rig.held, rig.veths.there, rig.record) == ([], {}, None)


async def test_an_attach_that_a_crash_has_interrupted_is_completed(rig: Rig) -> None:
    await rig.attach()
    added = IPv4Interface("10.9.0.1/24")
    rig.addresses.holding[ID].append(added)
    rig.veths.add(ID, str(ADDRESS), str(added))
    rig.restart_daemon()
    await takeover.take_over(rig.containers)
    await rig.look()
    assert rig.held == [ADDRESS, added]
    assert rig.record is not None
    assert rig.record.addresses == (ADDRESS, added)


async def test_an_attach_that_cannot_be_remembered_is_undone(rig: Rig) -> None:
    rig.disk.full = True
    with pytest.raises(StorageError):
        await rig.attach()
    rig.disk.full = False
    await rig.look()
    assert (rig.held, rig.veths.there, rig.record) == ([], {}, None)


async def test_a_refused_attach_leaves_no_trace_and_adds_to_no_trouble(rig: Rig) -> None:
    rig.veths.refusal = UserError("the kernel says no", 409)
    with pytest.raises(UserError, match="the kernel says no"):
        await rig.attach()
    assert (rig.held, rig.record, rig.disk.records) == ([], None, {})
    rig.veths.refusal = None
    await rig.attach()
    rig.veths.refusal = UserError("not this one", 409)
    with pytest.raises(UserError):
        await rig.attach(ManualAddress(IPv4Interface("10.9.0.1/24")))
    assert len(rig.held) == 1
    assert rig.record is not None
    assert (rig.record.addresses, rig.record.chosen) == (tuple(rig.held), ())


async def test_a_reused_process_id_is_not_trusted(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    async def changes(reference: str, ident: str | None = None) -> Container:
        rig.engine.state = State(running=True, pid=78)
        return await rig.find(reference, ident)

    monkeypatch.setattr("tulle.host.containers.netns_lookup.find_container", changes)
    with pytest.raises(UserError, match="has just exited"):
        await rig.attach()
    assert rig.held == []


async def test_attached_without_a_record_means_that_the_state_was_lost(rig: Rig) -> None:
    rig.veths.add(ID, str(ADDRESS))
    await takeover.take_over(rig.containers)
    await rig.look()
    assert rig.record is not None
    assert (rig.record.addresses, rig.record.names) == ((ADDRESS,), ("web.tulle.internal.",))
    assert rig.names.holders() == [ID]


async def test_an_attached_container_can_be_detached_without_an_engine(rig: Rig) -> None:
    await rig.attach()
    rig.engine.state = EngineUnreachable("/docker.sock", "it ended")
    freed = await rig.reconciler.detach(DetachRequest(ContainerRef(ID[:6], "", None)))
    assert (freed, rig.held, rig.record) == ([ADDRESS], [], None)
    with pytest.raises(EngineUnreachable):
        await rig.reconciler.detach(DetachRequest(ContainerRef("web", "", None)))


async def test_names_that_were_added_come_back_where_their_address_does(rig: Rig) -> None:
    await rig.attach()
    rig.names.add_derived(ID, "alias", [ADDRESS.ip])
    rig.engine.state = STOPPED
    await rig.interface_goes()
    await until(lambda: not rig.held)
    assert rig.names.holders() == []
    rig.restart_daemon()
    rig.engine.state = RUNS
    await rig.look()
    assert rig.names.known[ID] == {("web.tulle.internal.", ADDRESS.ip), ("alias", ADDRESS.ip)}
    rig.names.known[ID].discard(("alias", ADDRESS.ip))
    await rig.interface_goes()
    await until(lambda: rig.veths.there)
    assert rig.names.known[ID] == {("web.tulle.internal.", ADDRESS.ip)}


async def test_detaching_a_container_that_docker_connected_gives_the_remedy(rig: Rig) -> None:
    endpoint = "cd" * 32
    rig.veths.add("", "10.40.0.9/16", veth=veth_of(endpoint))
    rig.engine.networks = NetworkSettings({"shop": EndpointSettings(endpoint=endpoint)})
    with pytest.raises(UserError, match="run docker network disconnect shop web"):
        await rig.reconciler.detach(DetachRequest(ContainerRef("web", "", None)))
    await rig.attach()
    assert await rig.reconciler.detach(DetachRequest(ContainerRef("web", "", None))) == [ADDRESS]


async def test_only_events_of_attached_containers_cause_an_inspection(rig: Rig) -> None:
    await rig.attach()
    before = rig.engine.asked
    rig.reconciler.on_event(Event("container", "rename", Actor("cd" * 32)))
    for _ in range(50):
        await asyncio.sleep(0)
    assert rig.engine.asked == before
    rig.reconciler.on_event(Event("container", "rename", Actor(ID)))
    await until(lambda: rig.engine.asked > before)


async def test_after_a_gap_a_container_that_is_not_listed_any_more_is_forgotten(rig: Rig) -> None:
    await rig.attach()
    rig.engine.state = None
    rig.reconciler.on_resync([])
    await until(lambda: not rig.held)
