"""Which hosts' tunnelled frames the firewall accepts, as the tables change."""

import asyncio
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from testlib.stand_ins import async_returning, raising
from tulle.core import kernel as module
from tulle.core.kernel import Kernel
from tulle.datapath.tables import Hop, ShortId, Tables, sleeve_hop
from tulle.errors import UserError
from tulle.host.concurrency import checks
from tulle.host.firewall.default_gateway import Routed
from tulle.host.firewall.tables import OwnTables


@dataclass
class Change:
    drop_routes: tuple[int, ...] = ()


class Path:
    def apply(self, tables: Tables) -> Change:
        return Change()

    def missing(self) -> list[str]:
        return []


@dataclass
class Firewall:
    allowed: list[frozenset[str]] = field(default_factory=list)
    errors: list[Exception] = field(default_factory=list)
    routed = Routed()
    tables = OwnTables()
    resolver_ports: dict[str, int] = field(default_factory=dict)

    async def set_resolver_ports(self, ports: Any) -> None:
        raise AssertionError("these tests have no DNS server")

    async def set_peers(self, addresses: Any) -> None:
        if self.errors:
            raise self.errors.pop()
        self.allowed.append(frozenset(addresses))


@dataclass
class Bridge:
    adopted: bool = False
    name: str = "tulle"
    index: int = 1


def tables(*addresses: str) -> Tables:
    hops = {number: Hop(address, "10.99.0.1") for number, address in enumerate(addresses, 2)}
    return Tables(self_id=1, routes=hops, trees={}, direct=hops)


async def reconcile() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def open_kernel(monkeypatch: pytest.MonkeyPatch) -> tuple[Any, Firewall]:
    firewall = Firewall()
    nothing: Any = None
    fakes: Any = (
        SimpleNamespace(published_addresses=()),
        Bridge(),
        Path(),
        firewall,
        nothing,
        nothing,
        nothing,
    )
    return Kernel(*fakes), firewall


async def test_an_address_may_send_for_a_while_after_it_left(monkeypatch: pytest.MonkeyPatch) -> None:
    kernel, firewall = await open_kernel(monkeypatch)
    kernel.use_tables(tables("10.99.0.2", "10.99.0.3"))
    await reconcile()
    kernel.use_tables(tables("10.99.0.2"))
    await reconcile()
    assert firewall.allowed == [{"10.99.0.2", "10.99.0.3"}]
    await kernel._stop_tasks()


async def test_a_neighbour_by_the_sleeve_may_not_write_to_the_tunnel(monkeypatch: pytest.MonkeyPatch) -> None:
    kernel, firewall = await open_kernel(monkeypatch)
    kernel.use_tables(
        Tables(ShortId(1), {}, {ShortId(2): sleeve_hop(ShortId(2)), ShortId(3): Hop("10.99.0.3", "")})
    )
    await reconcile()
    assert firewall.allowed == [{"10.99.0.3"}]
    await kernel._stop_tasks()


async def test_an_address_may_not_send_after_the_grace_period(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SENDER_GRACE", 0.0)
    kernel, firewall = await open_kernel(monkeypatch)
    kernel.use_tables(tables("10.99.0.2", "10.99.0.3"))
    await reconcile()
    kernel.use_tables(tables("10.99.0.2"))
    await reconcile()
    assert firewall.allowed[-1] == {"10.99.0.2"}
    await kernel._stop_tasks()


@pytest.mark.parametrize(("is_joining", "written"), [(False, []), (True, [set()])])
async def test_a_slow_start_keeps_the_previous_daemons_senders(
    is_joining: bool, written: list[set[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Except those of a cluster that the host leaves."""
    kernel, firewall = await open_kernel(monkeypatch)
    kernel.path, kernel.full_tables, kernel.veths = MagicMock(), Mock(), AsyncMock()
    if is_joining:
        kernel.hold_tables()
    await kernel._upkeep()
    await reconcile()
    assert firewall.allowed == written
    await kernel._stop_tasks()


async def test_an_address_that_returns_stays_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    kernel, firewall = await open_kernel(monkeypatch)
    for addresses in (["10.99.0.2"], [], ["10.99.0.2"]):
        kernel.use_tables(tables(*addresses))
    assert kernel._senders == {"10.99.0.2": float("inf")}
    await reconcile()
    assert firewall.allowed == [{"10.99.0.2"}]
    await kernel._stop_tasks()


async def test_a_change_that_the_firewall_refuses_is_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "RETRY_DELAY", 0.0)
    kernel, firewall = await open_kernel(monkeypatch)
    firewall.errors = [OSError("busy"), UserError("busy")]
    kernel.use_tables(tables("10.99.0.2"))
    await reconcile()
    await reconcile()
    assert firewall.allowed == [{"10.99.0.2"}]
    await kernel._stop_tasks()


async def test_the_firewall_follows_tables_that_the_kernel_takes_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The data path retries only its own maps."""
    kernel, firewall = await open_kernel(monkeypatch)
    kernel.path.apply = raising(OSError("no memory"))
    with pytest.raises(OSError, match="no memory"):
        kernel.use_tables(tables("10.99.0.2"))
    await reconcile()
    assert firewall.allowed == [{"10.99.0.2"}]
    await kernel._stop_tasks()


async def test_a_repair_that_takes_two_attempts_moves_exposed_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kernel, _ = await open_kernel(monkeypatch)
    bridges = [Bridge(index=2), Bridge(adopted=True, index=2)]
    monkeypatch.setattr(module, "ensure_bridge", AsyncMock(side_effect=bridges))
    monkeypatch.setattr(module, "mark_device", async_returning(None))
    kernel._plan, kernel.sleeve, kernel.exposure, kernel.veths = Mock(), Mock(), Mock(), AsyncMock()
    kernel.path.recreate = AsyncMock(side_effect=[UserError("port in use"), Mock()])
    with pytest.raises(UserError):
        await kernel.recreate_devices()
    await kernel.recreate_devices()
    assert [call.args[0].index for call in kernel.exposure.restore.mock_calls] == [2]
    await kernel._stop_tasks()
