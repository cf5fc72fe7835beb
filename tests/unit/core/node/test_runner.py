"""The runner, which drives a node and passes the daemon's requests to it."""

import asyncio
from collections.abc import AsyncIterator
from ipaddress import IPv4Address, IPv4Interface
from unittest.mock import Mock, patch

import pytest
from node.world import RANGE

from core.node.runner_rig import Rig
from testlib.multicast_groups import group_of
from testlib.stand_ins import UNUSED, raising
from tulle.core.dns.schema import NameRequest
from tulle.core.ipam.addresses import if_alive, while_alive
from tulle.core.networks.addresses import NetworkAddresses
from tulle.core.node import runner as module
from tulle.core.node.rpc import Rpc, Subject
from tulle.core.node.runner import now
from tulle.datapath.multicast.record import Interest
from tulle.datapath.sleeve.commands import PathCounters, PathId, ReceivedMessage, SendRefused, UdpAddress
from tulle.datapath.tables import Tables
from tulle.errors import RequestCancelled, StorageError, UserError
from tulle.host.vxlan.multicast_snooping import Joined
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName
from tulle.mesh.views import DialFailure
from tulle.networks.address_arguments import AutoAddress, ManualAddress
from tulle.networks.channel import NetworkChannel
from tulle.networks.network import Network
from tulle.node.node_events import Frame, NetworksChanged, UseTables
from tulle.node.write_ahead import WriteAhead

IP = IPv4Address("10.1.1.1")


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    made = Rig()
    yield made
    await made.runner.close()


async def test_rpc_requests_are_dispatched_by_subject(rig: Rig) -> None:
    async def add(body: list[int]) -> int:
        return sum(body)

    rpc, total = Rpc(rig.runner), Subject("sum", list[int], int)
    rpc.serve(total, add)
    assert await rpc.call(PeerName(1), total, [1, 2]) == 3
    with pytest.raises(UserError, match="knows nothing about 'product'"):
        await rpc.call(PeerName(1), Subject("product", list[int], int), [1, 2])
    with pytest.raises(UserError, match="request about 'sum' cannot be read"):
        await rpc.call(PeerName(1), Subject("sum", str, int), "1 2")
    with pytest.raises(UserError, match="response of another host cannot be read"):
        await rpc.call(PeerName(1), Subject("sum", list[int], str), [1, 2])
    with pytest.raises(UserError, match="cannot be reached"):
        await rpc.call(PeerName(2), total, [1, 2])


async def test_an_address_is_allocated_looked_up_and_released(rig: Rig) -> None:
    got = await rig.addresses.obtain("c1", AutoAddress(None))
    assert await rig.addresses.allocate("c1", RANGE) == got
    assert rig.addresses.lookup("c1", None) == [got]
    assert rig.addresses.release("c1", got.ip) == [got]
    assert rig.addresses.held() == {}
    assert not rig.addresses.shares_range()


async def test_an_address_of_another_is_refused(rig: Rig) -> None:
    manual = ManualAddress(IPv4Interface("10.40.0.9/24"))
    assert await rig.addresses.obtain("c1", manual) == manual.interface
    with pytest.raises(UserError, match=r"unable to claim 10.40.0.9/24 for c2"):
        await rig.addresses.obtain("c2", manual)


async def test_an_address_is_released_if_its_write_fails(rig: Rig) -> None:
    await rig.addresses.prime()
    rig.member.disk.broken = True
    with pytest.raises(UserError, match="disk full"):
        await rig.addresses.allocate("c1", RANGE)
    with pytest.raises(StorageError, match="disk full"):
        await rig.names.add("c1", "web", [IP])
    rig.member.disk.broken = False
    rig.runner.pump()
    assert rig.addresses.held() == {}
    assert rig.names.lookup("web") == []


@pytest.mark.parametrize("subnet", ["172.20.0.0/24", "10.40.0.0/24"])
async def test_an_address_on_a_network_takes_exactly_one_commit(rig: Rig, subnet: str) -> None:
    channel, network = NetworkChannel(rig.member.node.hosts.me), Network(name="shop", subnet=subnet)
    addresses = NetworkAddresses(rig.addresses, lambda: channel, UNUSED, Mock())
    await addresses.allocate(network, "c1")
    with patch.object(
        WriteAhead, "_start_write", autospec=True, side_effect=WriteAhead._start_write
    ) as write:
        former = await addresses.allocate(network, "c2")
        assert write.call_count == 1
        rig.addresses.release("c2", None)
        await rig.runner.saved()
        write.reset_mock()
        assert await addresses.allocate_again(network, "c2", former)
        assert write.call_count == 1
    rig.addresses.release("c2", None)
    await rig.runner.saved()
    rig.member.disk.broken = True
    with pytest.raises(UserError, match="disk full"):
        await addresses.allocate_again(network, "c2", former)
    with pytest.raises(UserError, match="disk full"):
        await addresses.allocate(network, "c3")
    assert rig.addresses.held().keys() == {"c1"}


async def test_a_name_that_was_there_survives_a_refusal(rig: Rig) -> None:
    await rig.names.add("c1", "web", [IP])
    rig.member.disk.broken = True
    with pytest.raises(StorageError):
        await rig.names.add("c1", "other", [IP])
    with pytest.raises(StorageError):
        await rig.names.add("c1", "web", [IP])
    rig.member.disk.broken = False
    rig.runner.pump()
    assert rig.names.of("c1") == ["web.tulle.internal."]
    assert await rig.names.remove(NameRequest("c1", None)) == 1
    assert list(rig.names.holders()) == []


async def test_ipam_and_dns_can_be_turned_off(rig: Rig) -> None:
    rig.member.node.ipam = rig.member.node.names = None
    manual = ManualAddress(IPv4Interface("10.9.0.1/24"))
    assert await rig.addresses.obtain("c1", manual) == manual.interface
    assert rig.addresses.release("c1", None) == []
    rig.names.add_derived("c1", "web", [IP])
    rig.names.container_gone("c1")
    assert rig.names.of("c1") == []
    for refused in (lambda: rig.names.lookup("web"), lambda: rig.addresses.allocator):
        with pytest.raises(UserError, match="turned off"):
            refused()


async def test_an_invalid_derived_name_is_skipped_and_reported(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    rig.names.add_derived("c1", "not a name", [IP])
    assert "gets no name" in caplog.text
    assert "'not a name' is not a host name" in rig.names.unnamed["c1"]
    rig.names.add_derived("c1", "web.1", [IP])
    assert rig.names.of("c1") == ["web.1.tulle.internal."]
    assert not rig.names.unnamed


async def test_local_multicast_groups_are_announced(rig: Rig) -> None:
    group = group_of(IPv4Address("239.1.1.1"))
    rig.runner.groups_joined(Joined(frozenset({group})))
    said = rig.member.node.multicast.channel.interests
    assert list(said.values()) == [Interest(1, frozenset({group}))]


async def test_an_exception_in_a_tick_does_not_stop_the_timer(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    turned = asyncio.Event()
    turns = 0

    def tick(at: Instant) -> None:
        nonlocal turns
        turns += 1
        if turns == 1:
            raise ValueError("a mistake")
        turned.set()

    monkeypatch.setattr(module, "PAUSE_AFTER_ERROR", 0.0)
    monkeypatch.setattr(rig.member.node, "tick", tick)
    monkeypatch.setattr(rig.member.node, "next_deadline", lambda: now().mono if turns < 2 else float("inf"))
    rig.runner.pump()
    async with asyncio.timeout(20):
        await turned.wait()
    assert "a mistake" in caplog.text


@pytest.mark.parametrize("late", [0.0, 60.0])
async def test_a_late_tick_reads_waiting_frames_first(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, late: float
) -> None:
    monkeypatch.setattr(module, "LATE", 30.0)  # on a busy machine, any timer can be a little late
    turned = asyncio.Event()
    monkeypatch.setattr(rig.member.node, "tick", lambda at: turned.set())
    deadlines = iter([now().mono - late])
    monkeypatch.setattr(rig.member.node, "next_deadline", lambda: next(deadlines, float("inf")))
    rig.kernel.waiting = [b"frame"]
    rig.runner.pump()
    async with asyncio.timeout(20):
        await turned.wait()
    assert rig.member.transport.frames == ([b"frame"] if late else [])


async def test_a_burst_of_events_is_pumped_once(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    pumped = []
    collect = rig.member.node.collect
    monkeypatch.setattr(rig.member.node, "collect", lambda at, **how: pumped.append(at) or collect(at, **how))
    for number in range(50):
        rig.runner.frame_received(b"frame")
        rig.runner.link_received(LinkId(number), b"news")
        rig.runner.link_closed(LinkId(number), "over")
        rig.runner.link_dial_failed(("10.99.0.9", 6783), "nobody there", DialFailure.SILENT)
    assert not pumped
    await asyncio.sleep(0)
    assert 1 <= len(pumped) <= 2


async def test_sleeve_events_reach_the_node(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[object] = []
    for name in ("arrived", "refused", "counted"):
        monkeypatch.setattr(rig.member.node.sleeve, name, lambda what, at: told.append(what))
    arrival = ReceivedMessage(PathId(1), b"hello", UdpAddress("10.99.0.2", 6783), 60)
    rig.runner.sleeve_reported(arrival)
    rig.runner.sleeve_reported(SendRefused(PathId(1), 1400))
    rig.kernel.counts = {PathId(1): PathCounters(1, 2, 3, 0)}
    rig.runner._tick()
    assert told == [arrival, SendRefused(PathId(1), 1400), rig.kernel.counts]


async def test_background_work_that_fails_is_logged(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    async def fail() -> None:
        raise ValueError("lost")

    rig.runner.spawn(fail())
    for _ in range(3):  # the task, its end, and the report of it
        await asyncio.sleep(0)
    assert "lost" in caplog.text


async def test_an_exiting_container_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tulle.core.ipam.addresses.ALIVE_CHECK_INTERVAL", 0.0)
    never = asyncio.Event()
    with pytest.raises(RequestCancelled):
        await while_alive("netns:no-such-namespace", never.wait())
    with pytest.raises(RequestCancelled):
        await if_alive("netns:no-such-namespace", never.wait())
    never.set()
    assert await if_alive("some-id-of-an-runner", never.wait())


async def test_a_failing_command_does_not_stop_the_later_ones(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(tables: Tables) -> None:
        raise OSError("no memory")

    wanted = [[UseTables(Tables()), Frame(b"first"), Frame(b"second")], []]
    monkeypatch.setattr(rig.member.node, "collect", lambda at, called: wanted.pop(0))
    monkeypatch.setattr(rig.runner, "_handlers", {**rig.runner._handlers, UseTables: refuse})
    before = len(rig.kernel.sent)
    rig.runner.pump()
    assert rig.kernel.sent[before:] == [b"first", b"second"]
    assert "no memory" in caplog.text


async def test_work_that_is_due_immediately_is_no_overload(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    deadlines, done = [float("-inf")] * 10, asyncio.Event()

    def next_deadline() -> float:
        if not deadlines:
            done.set()
        return deadlines.pop() if deadlines else float("inf")

    monkeypatch.setattr(rig.member.node, "next_deadline", next_deadline)
    rig.runner.pump()
    async with asyncio.timeout(20):
        await done.wait()
    assert not rig.runner.node.load.is_overloaded


async def test_a_failing_subscriber_does_not_stop_the_later_ones(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    later = Mock()
    for handler in raising(OSError("no memory")), later:
        rig.runner.subscribe(NetworksChanged, handler)
    rig.runner._execute(NetworksChanged())
    later.assert_called_once()
    assert "no memory" in caplog.text
