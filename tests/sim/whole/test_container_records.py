"""A host's containers stay known while it is unreachable, and are erased when it leaves the cluster."""

from ipaddress import IPv4Network

import pytest

from stress.histories.ephemeral import Fleet
from stress.histories.random_histories import form_cluster
from tulle.instant import Instant
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.record import HostRecord
from tulle.sim.operations import Launch
from tulle.sim.settings import Settings, name_of
from tulle.sim.world import World

pytestmark = pytest.mark.slow

NOW = Instant(0.0, 0.0)


def known_on(world: World, *numbers: int) -> set[tuple[str, ...]]:
    """The containers that these hosts know, apart from the "web" that ``form_cluster`` starts everywhere."""
    channels = (world.machines[number].daemon.node.containers for number in numbers)
    return {tuple(record.name for record in channel.all() if record.name != "web") for channel in channels}


def run(world: World, seconds: float) -> None:
    world.clock.run_until(world.clock.mono + seconds)


def cluster_with_a_database(password: bytes | None) -> World:
    settings = Settings(4, targets=3, seeds=(1, 2, 3, 4), frames=True, sleeve=True, password=password)
    world = World(settings, "records")
    form_cluster(world)
    Launch(3, "first", "db").apply(world)
    run(world, 10)
    assert known_on(world, 1, 2, 3, 4) == {("db",)}
    return world


@pytest.mark.parametrize("password", [None, b"secret"])
def test_records_last_until_the_host_is_removed(password: bytes | None) -> None:
    world = cluster_with_a_database(password)
    world.crash(3, power=True)
    run(world, 120)
    for number in (1, 2, 4):
        world.crash(number, power=True)
    world.start(1)
    world.start(2)
    run(world, 10)
    assert known_on(world, 1, 2) == {("db",)}
    world.rmpeer(1, 3, force=True)
    run(world, 20)
    assert known_on(world, 1, 2) == {()}
    world.start(4)  # it has missed the removal
    run(world, 10)
    assert known_on(world, 1, 2, 4) == {()}


def test_records_end_when_the_host_leaves() -> None:
    world = cluster_with_a_database(b"secret")
    machine = world.machines[3]
    machine.call(machine.daemon.node.members.commands.leave)
    machine.reset(force=False)
    run(world, 10)
    assert known_on(world, 1, 2, 4) == {()}


def test_records_end_with_the_lease_of_an_ephemeral_host() -> None:
    universe = IPv4Network("10.32.0.0/16")
    settings = Settings(hosts=4, universe=universe, targets=3, seeds=(1, 2, 3), password=b"secret")
    fleet = Fleet(World(settings, "records"), range(4, 5))
    fleet.world.start(4)
    fleet.run(5)
    Launch(4, "first", "job").apply(fleet.world)
    fleet.run(5)
    assert known_on(fleet.world, 1, 2, 3) == {("job",)}
    fleet.shut_down(4)
    fleet.run(90)
    assert name_of(4) not in fleet.world.machines[1].daemon.node.containers.hosts()
    assert known_on(fleet.world, 1, 2, 3) == {()}


def test_a_host_that_only_its_records_remember_can_be_removed() -> None:
    world = cluster_with_a_database(None)
    node, absent = world.machines[1].daemon.node, ContainersChannel(HostRecord(host=name_of(9), name="h9"))
    for payload in absent.encode_all("weave", NOW):
        node.containers.merge("weave", payload, name_of(2), False, NOW)
    assert name_of(9) not in {host.id for host in node.hosts.all()}
    assert node.hosts.find_to_remove("h9").id == name_of(9)
    world.machines[1].rmpeer(name_of(9), force=True)
    run(world, 10)
    assert name_of(9) not in node.containers.hosts()
