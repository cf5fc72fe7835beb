"""A running unauthenticated cluster is encrypted: all hosts restart together, with a new password."""

from collections.abc import Collection
from random import Random

import pytest

from tulle.membership.channel import ThisHost
from tulle.membership.cluster_conversion import convert, follow, join
from tulle.membership.host_key import HostKey
from tulle.sim.machine import Machine
from tulle.sim.operations import Heal, Partition
from tulle.sim.settings import Settings
from tulle.sim.world import World

UNUSED = b"of the launch, which closed hosts ignore"


def host(machine: Machine) -> ThisHost:
    return ThisHost(HostKey.from_seed(machine.host_key()), machine.name, f"h{machine.number}", None)


def lock(world: World, first: int, present: Collection[int]) -> None:
    """One host encrypts the cluster with all others, and those that are ``present`` restart."""
    machines, rng, now = world.machines, Random(first), world.clock.now
    keys = {one.name: host(one).key.public for one in machines.values() if one.number != first}
    conversion, changes = convert(host(machines[first]), keys, rng, now)
    states = {first: changes}
    states |= {one: join(host(machines[one]), conversion, rng, now) for one in present if one != first}
    for number in present:
        machines[number].crash()
        machines[number].disk.commit(states[number])
        machines[number].password = UNUSED
    for number in present:
        world.start(number)


def are_one(world: World, numbers: Collection[int]) -> bool:
    """Whether these hosts reach each other, and have one password."""
    daemons = [world.machines[number].daemon for number in numbers]
    nodes = [daemon.node for daemon in daemons if daemon is not None]
    passwords = {
        node.members.gatekeeper.changed_password if node.members is not None else None for node in nodes
    }
    reached = min(len(node.mesh.routes.unicast_all.keys()) for node in nodes)
    return len(nodes) == len(numbers) and reached >= len(numbers) - 1 and len(passwords - {None}) == 1


def wait(world: World, numbers: Collection[int], seconds: float) -> None:
    """Let time pass until these hosts are one cluster."""
    end = world.clock.mono + seconds
    while world.clock.mono < end and not are_one(world, numbers):
        world.clock.run_until(world.clock.mono + 0.5)
    assert are_one(world, numbers)


def opened(hosts: int, seed: str, links: int = 0) -> World:
    """A connected, unauthenticated cluster. ``links``: each host connects to so many others."""
    world = World(Settings(hosts=hosts, targets=3, links=links, discovery=not links), seed)
    for number in world.machines:
        world.start(number)
    world.clock.run_until(world.clock.mono + 20)
    return world


@pytest.mark.parametrize(
    ("hosts", "links"), [(8, 0), pytest.param(100, 4, marks=pytest.mark.long)], ids=["few", "many"]
)
def test_all_hosts_restart_together(hosts: int, links: int) -> None:
    """The kernels use the open tunnels for 30 s, so the hosts must be connected long before."""
    world = opened(hosts, "at once", links)
    lock(world, 1, [*world.machines])
    wait(world, [*world.machines], 15)
    ranks = []
    for machine in world.machines.values():
        assert machine.daemon is not None
        assert machine.daemon.node.members is not None
        rank = machine.daemon.node.members._store.seniority.rank
        ranks.append(sorted(world.machines, key=lambda other: rank(host(world.machines[other]).key.public)))
    assert ranks == [sorted(world.machines)] * hosts


@pytest.mark.slow
@pytest.mark.parametrize("seed", "abcd")
def test_both_sides_of_a_partition_encrypt_their_cluster(seed: str) -> None:
    world = opened(6, seed)
    one, other = (1, 2, 3), (4, 5, 6)
    Partition((one, other)).apply(world)
    world.clock.run_until(world.clock.mono + 20)
    lock(world, 1, one)
    lock(world, 4, other)
    wait(world, one, 15)
    wait(world, other, 15)
    Heal().apply(world)
    wait(world, [*world.machines], 60)


@pytest.mark.slow
def test_a_host_that_was_off_follows() -> None:
    world = opened(5, "off")
    late = world.machines[5]
    late.crash(power=True)
    lock(world, 1, [1, 2, 3, 4])
    wait(world, [1, 2, 3, 4], 15)
    known = {one.name: host(one).key.public for one in world.machines.values() if one is not late}
    late.disk.commit(follow(host(late), known, Random(5), world.clock.now))
    late.password = UNUSED
    world.start(5)
    wait(world, [*world.machines], 30)
