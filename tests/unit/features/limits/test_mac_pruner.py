"""A MAC address is deleted only if its container is known to be gone."""

import time
from unittest.mock import AsyncMock

import pytest

from features.feature_rig import FeatureRig
from tulle.errors import UserError
from tulle.features.limits.mac_pruner import MAX_GROWTH, MacPruner
from tulle.networks.mac_address import SHARED_PREFIX

MACS = [SHARED_PREFIX + number.to_bytes(4) for number in range(2 * MAX_GROWTH)]
IDLE, ACTIVE, FOREIGN = MACS[0], MACS[1], bytes.fromhex("020000000001")


class Host:
    """Host 1, which has learned all addresses from host 2."""

    def __init__(self, rig: FeatureRig) -> None:
        self.other, rpc, path = rig.add_host(2), rig.core.rpc, rig.kernel.path
        self.table = dict.fromkeys([*MACS, FOREIGN], rig.node.mesh.peers()[2].short_id)
        self.ask = rpc.call = AsyncMock(rpc.call, return_value=[IDLE.hex(":")])
        path.macs, path.mac_count = self.table.copy, self.table.__len__
        path.last_seen = lambda: dict.fromkeys(self.table, 0.0) | {ACTIVE: time.time()}
        path.forget_macs = lambda macs: len([*map(self.table.pop, macs)])
        self.prune = MacPruner(rig.core).prune


async def test_addresses_stay_until_their_host_responds(rig: FeatureRig) -> None:
    host = Host(rig)
    host.ask.side_effect = UserError("timed out")
    await host.prune()
    assert host.table.keys() == {*MACS, FOREIGN}
    host.ask.side_effect = None
    await host.prune()
    assert host.table.keys() == {IDLE, ACTIVE, FOREIGN}


async def test_many_idle_containers_cause_one_request(rig: FeatureRig) -> None:
    host = Host(rig)
    host.ask.return_value = {mac.hex(":") for mac in MACS}
    await host.prune()
    await host.prune()
    assert host.ask.await_count == 1


@pytest.mark.parametrize("is_removed", [False, True])
async def test_an_absent_host_keeps_its_addresses_until_it_is_removed(
    rig: FeatureRig, is_removed: bool
) -> None:
    host = Host(rig)
    rig.world.kill(host.other)
    rig.world.pass_time(5)
    if is_removed:
        rig.node.members.commands.remove(2)
        rig.world.pass_time(1)
    await host.prune()
    assert (IDLE in host.table) != is_removed
