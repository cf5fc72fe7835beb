"""A slow disk delays only the operations that depend on the write."""

import asyncio
import threading
from collections.abc import AsyncIterator, Sequence
from ipaddress import IPv4Address
from types import SimpleNamespace
from typing import cast
from unittest.mock import Mock

import pytest
from node.world import RANGE, World

from core.node.runner_rig import FakeKernel
from testlib.problem_codes import provoked
from tulle.core.dns.names import Names
from tulle.core.ipam.addresses import Addresses
from tulle.core.kernel import Kernel
from tulle.core.node import disk_writer
from tulle.core.node.disk_writer import DiskWriter
from tulle.core.node.runner import NodeRunner, now
from tulle.errors import StorageError, UserError
from tulle.events import Save
from tulle.host.state.store import Change, Record, Store
from tulle.problems import Code
from tulle.resources.channel import PublishedPort

IP = IPv4Address("10.1.1.1")


class SlowStore:
    """Writes when it is told to."""

    def __init__(self) -> None:
        self.go = threading.Event()
        self.written: list[Change] = []
        self.commits = 0
        self.problem: Exception | None = None

    def commit(self, changes: Sequence[Change]) -> None:
        assert self.go.wait(20)
        if self.problem is not None:
            raise self.problem
        self.written += changes
        self.commits += 1


class Rig:
    def __init__(self) -> None:
        self.store = SlowStore()
        self.disk = DiskWriter(cast(Store, self.store))
        world = World()
        world.now = now()
        self.node = world.add(1, write=self.disk.write).node
        self.runner = NodeRunner(self.node, cast(Kernel, FakeKernel()), self.disk)
        self.addresses, self.names = Addresses(self.runner), Names(self.runner)
        self.runner.pump()


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    made = Rig()
    yield made
    made.store.go.set()
    await made.runner.close()
    made.disk.close()


async def test_nothing_is_promised_before_it_is_on_disk(rig: Rig) -> None:
    asked = [
        asyncio.ensure_future(rig.addresses.allocate("c1", RANGE)),
        asyncio.ensure_future(rig.names.add("c1", "web", [IP])),
    ]
    for _ in range(50):  # the loop goes on meanwhile
        await asyncio.sleep(0)
        rig.runner.pump()
    assert not any(one.done() for one in asked)
    assert rig.node.names is not None
    assert b"web" not in b"".join(rig.node.names.encode_all("weave", now()))
    rig.store.go.set()
    async with asyncio.timeout(20):
        address, _ = await asyncio.gather(*asked)
    assert {change.key for change in rig.store.written if change.kind == "ipam-held"} == {str(address.ip)}
    assert b"web" in b"".join(rig.node.names.encode_all("weave", now()))


async def test_a_rename_is_one_write(rig: Rig) -> None:
    """A crash between two writes would leave the container without a name."""
    rig.store.go.set()
    await rig.names.add("c1", "web", [IP])
    commits_before = rig.store.commits
    rig.names.rename("c1", "web", "shop")
    await rig.runner.saved()
    assert (rig.names.lookup("web"), rig.names.lookup("shop")) == ([], [IP])
    assert rig.store.commits == commits_before + 1


async def test_an_address_is_released_if_a_slow_write_fails(rig: Rig) -> None:
    rig.store.problem = StorageError("disk full")
    allocating = asyncio.ensure_future(rig.addresses.allocate("c1", RANGE))
    naming = asyncio.ensure_future(rig.names.add("c1", "web", [IP]))
    await asyncio.sleep(0)
    rig.store.go.set()
    async with asyncio.timeout(20):
        with pytest.raises(UserError, match="disk full"):
            await allocating
        with pytest.raises(StorageError, match="disk full"):
            await naming
    rig.store.problem = None
    assert rig.addresses.held() == {}
    assert rig.names.lookup("web") == []


async def test_records_that_nobody_waits_for_are_kept_when_refused(rig: Rig) -> None:
    runner, store = rig.runner, rig.store
    store.problem = StorageError("disk full")
    runner.save_soon([Record("k", "a", b"1"), Record("k", "b", b"1")])
    runner.save_soon([Record("k", "a", b"2")])
    store.go.set()
    with pytest.raises(StorageError, match="disk full"):
        await runner.saved()
    with pytest.raises(StorageError, match="disk full"):
        runner.save_soon([Record("k", "c", b"3")])
    store.problem, store.written = None, []
    async with asyncio.timeout(20):
        while runner.node.storage_error is not None:
            await rig.disk.next()
    written = {change.key: change.value for change in store.written if change.kind == "k"}
    assert written == {"a": b"2", "b": b"1"}
    runner.save_soon([Record("k", "c", b"4")])
    await runner.saved()
    assert store.written[-1] == Save("k", "c", b"4")


async def test_settings_that_cannot_be_written_never_take_effect(rig: Rig) -> None:
    settings, store = rig.node.settings, rig.store
    old, new = PublishedPort("tcp", 443, "web", 8443), PublishedPort("tcp", 443, "web", 443)
    store.go.set()
    settings.add(b"old-port", old)
    await rig.runner.saved()
    # A setting is written again when it takes effect. If that write failed, it would be repeated below.
    while rig.node.current_write is not None:
        await rig.disk.next()
    gossiped = settings.encode_all("weave", now())

    store.go.clear()
    store.problem = StorageError("disk full")
    settings.add(b"new-port", new)
    settings.remove(old)
    command = asyncio.ensure_future(rig.runner.saved())
    await asyncio.sleep(0)
    assert settings.encode_all("weave", now()) == gossiped
    store.go.set()
    with pytest.raises(StorageError, match="disk full"):
        await command
    assert settings.all() == [old]

    store.problem, store.written = None, []
    rig.node.keep(Save("k", "later", b"1"))
    await rig.runner.saved()
    assert [change for change in store.written if change.kind == "setting"] == []
    assert settings.encode_all("weave", now()) == gossiped


async def test_several_slow_writes_are_reported_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(disk_writer, "time", SimpleNamespace(monotonic=lambda: clock.now))
    writer = DiskWriter(Mock(commit=lambda _: setattr(clock, "now", clock.now + 2)))
    try:
        for _ in range(disk_writer.SLOW_WRITES):
            assert not writer.slow_disk()
            await writer.commit([])
        assert "takes at least 2.0 s" in provoked(Code.DISK_SLOW, writer.slow_disk())
        clock.now += disk_writer.SLOW_FOR + 1
        assert not writer.slow_disk()
    finally:
        writer.close()
