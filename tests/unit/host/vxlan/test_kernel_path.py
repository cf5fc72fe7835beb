"""A data path that takes the place of another."""

import asyncio
from typing import cast
from unittest.mock import Mock

import pytest

from tulle.datapath.tables import Hop, ShortId, Tables
from tulle.host.bpf.layout import Config
from tulle.host.vxlan.device import DeviceNames, KernelPath


def path(vxlan_index: int = 7) -> KernelPath:
    made = KernelPath(DeviceNames.of("tulle"), Mock(), vxlan_index)
    made.container_maps = Mock()
    made.groups, made._maps, made.veth_programs, made._open = (Mock() for _ in range(4))
    made.fast_path, made._binding = Mock(), Mock()
    made._ipv6 = Mock(to_kernel=lambda tables: tables)
    return made


def test_a_replaced_data_path_is_closed_completely(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would keep its programs open. Counters continue."""
    old, new = path(), path(vxlan_index=8)
    monkeypatch.setattr(new, "apply", Mock())

    async def ensure(*_: object, bypass: bool, has_pods: bool, wireguard: object) -> KernelPath:
        assert wireguard is old._binding.address
        assert not bypass
        return new

    monkeypatch.setattr(KernelPath, "ensure", ensure)
    old._maps.config.get.return_value = Config(bypass=0, fence=123)  # type: ignore[attr-defined]
    old._maps.counters.per_cpu.return_value = [1, 2]  # type: ignore[attr-defined]
    new._maps.counters.per_cpu.return_value = [4]  # type: ignore[attr-defined]
    new.set_fence = Mock()
    assert asyncio.run(old.recreate(6784, 1376)) is new
    new.set_fence.assert_called_once_with(123)
    assert set(new.counters().values()) == {7}
    new.apply.assert_called_once_with(Tables())  # type: ignore[attr-defined]
    for part in (old.tap, old.veth_programs, old.fast_path, old._open):
        part.close.assert_called_once_with()  # type: ignore[attr-defined]


def test_tables_that_the_kernel_refuses_are_retried() -> None:
    one, tables = path(), Tables(ShortId(1), routes={ShortId(2): Hop("10.0.0.2", "10.0.0.1")})
    maps = cast(Mock, one._maps)
    maps.config.get.return_value = Config()
    for read in (maps.direct.used_items, maps.routes.used_items, maps.trees.items):
        read.return_value = []
    maps.routes.set.side_effect = OSError("no memory")
    for refused in (lambda: one.apply(tables), one.refresh):
        with pytest.raises(OSError, match="no memory"):
            refused()
        assert one.tables == Tables()
    maps.routes.set.side_effect = None
    one.refresh()
    assert one.tables == tables
    maps.routes.set.reset_mock()
    one.refresh()
    maps.routes.set.assert_not_called()
