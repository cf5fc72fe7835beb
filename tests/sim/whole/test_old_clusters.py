"""A cluster keeps its promises after five years."""

from ipaddress import IPv4Network

import pytest

from tulle.sim.histories import FORMED_AT
from tulle.sim.isolated_addresses import ComposeUp
from tulle.sim.old_histories import OldHistory
from tulle.sim.operations import Partition
from tulle.sim.plan import Step
from tulle.sim.settings import Settings


@pytest.mark.slow
def test_each_host_starts_containers_on_small_networks_without_the_others() -> None:
    settings = Settings(4, IPv4Network("10.32.0.0/12"), password=b"password", frames=True, sleeve=True)
    steps = [Step(FORMED_AT, Partition(((1,), (2,), (3,), (4,))))]
    steps += [Step(FORMED_AT, ComposeUp(f"shop{number}", f"172.30.{number}.0/24")) for number in range(3)]
    history = OldHistory(1, settings, steps, end=FORMED_AT + 30)
    history.play(world := history.new_world())
    for machine in world.machines.values():
        assert len(machine.containers) == 1 + 3
        members = machine.daemon.node.members.view
        assert len(members.present) == 4
        assert members.sets.revoked
