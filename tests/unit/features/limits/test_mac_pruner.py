"""A MAC address is deleted only if its container is known to be gone."""

import time
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from tulle.errors import UserError
from tulle.features.limits.mac_pruner import MAX_GROWTH, MacPruner
from tulle.networks.mac_address import SHARED_PREFIX
from tulle.node.host_states import HostState

MACS = [SHARED_PREFIX + number.to_bytes(4) for number in range(2 * MAX_GROWTH)]
IDLE, ACTIVE, FOREIGN = MACS[0], MACS[1], bytes.fromhex("020000000001")


class Host:
    """Host 1, which has learned all addresses from host 2. Short IDs equal peer IDs."""

    def __init__(self) -> None:
        self.table = dict.fromkeys([*MACS, FOREIGN], 2)
        self.members, self.short_ids = {1, 2}, {1: 1, 2: 2}
        core = Mock()
        self.ask = core.rpc.call = AsyncMock(return_value=[IDLE.hex(":")])
        node, path = core.runner.node, core.kernel.path
        node.mesh.short_ids = self.short_ids
        node.hosts.all = lambda: [SimpleNamespace(id=host, state=HostState.UP) for host in self.members]
        path.macs, path.mac_count = self.table.copy, self.table.__len__
        path.last_seen = lambda: dict.fromkeys(self.table, 0.0) | {ACTIVE: time.time()}
        path.forget_macs = lambda macs: len([*map(self.table.pop, macs)])
        self.prune = MacPruner(core).prune


async def test_addresses_stay_until_their_host_responds() -> None:
    host = Host()
    host.ask.side_effect = UserError("timed out")
    await host.prune()
    assert host.table.keys() == {*MACS, FOREIGN}
    host.ask.side_effect = None
    await host.prune()
    assert host.table.keys() == {IDLE, ACTIVE, FOREIGN}


async def test_many_idle_containers_cause_one_request() -> None:
    host = Host()
    host.ask.return_value = {mac.hex(":") for mac in MACS}
    await host.prune()
    await host.prune()
    assert host.ask.await_count == 1


@pytest.mark.parametrize("is_removed", [False, True])
async def test_an_absent_host_keeps_its_addresses_until_it_is_removed(is_removed: bool) -> None:
    host = Host()
    del host.short_ids[2]
    if is_removed:
        host.members.remove(2)
    await host.prune()
    assert (IDLE in host.table) != is_removed
