"""Ephemeral hosts come and go. ``Fleet`` checks after every event that no address has two owners."""

from collections import Counter
from ipaddress import IPv4Interface, IPv4Network

import pytest

from stress.histories.ephemeral import LEASE, Fleet
from stress.histories.ephemeral_histories import ephemeral_history
from testlib.problem_codes import provoked
from tulle.features.membership.ephemeral.problems import lease_problems
from tulle.ipam.config import network_range
from tulle.ipam.ephemeral_blocks import MAX_BLOCK
from tulle.ipam.space import subtract
from tulle.membership.ephemeral_hosts import GRANTS_LEASES
from tulle.mesh.config import FULL_MESH_LIMIT
from tulle.mesh.peername import format_name
from tulle.networks.host_advertisements import has_isolated_address, has_shared_address
from tulle.networks.network import Network
from tulle.node.host_states import HostState
from tulle.node.hosts import Role
from tulle.node.leases import expiry
from tulle.node.leases.fixed_addresses import is_used_elsewhere
from tulle.node.node import Node
from tulle.problems import Code
from tulle.sim.operations import Filter, Heal, Partition
from tulle.sim.promises import Violation
from tulle.sim.settings import DOMAIN, Settings, name_of
from tulle.sim.world import World

UNIVERSE = IPv4Network("10.32.0.0/16")
SMALL_SUBNET = IPv4Network("10.32.9.0/24")
WINDOW = IPv4Network("10.32.200.0/25")
"""The part of the reserve that stands for an isolated /24 network."""


def new_fleet(ephemeral: int = 1) -> Fleet:
    """Hosts 1 and 2 are permanent. Each other host has a container."""
    settings = Settings(hosts=2 + ephemeral, universe=UNIVERSE, targets=2, seeds=(1, 2), password=b"secret")
    fleet = Fleet(World(settings, "ephemeral"), range(3, 3 + ephemeral))
    for number in fleet.ephemeral:
        fleet.world.start(number)
        fleet.world.machines[number].launch("job", "job")
    fleet.run(5)
    assert all(fleet.world.machines[number].containers for number in fleet.ephemeral)
    return fleet


def node(fleet: Fleet, number: int) -> Node:
    return fleet.world.machines[number].daemon.node


@pytest.mark.parametrize("first_container_on", [1, 5], ids=["ephemeral", "permanent"])
def test_the_first_ring_does_not_wait_for_ephemeral_hosts_to_propose(first_container_on: int) -> None:
    """They have the lowest peer IDs here."""
    world = World(Settings(hosts=5, universe=UNIVERSE, password=b"secret"), "ephemeral")
    for number, machine in world.machines.items():
        machine.targets = [] if number == 5 else [world.machines[5].addresses[0]]
    fleet = Fleet(world, range(1, 5))
    for number in fleet.ephemeral:
        world.start(number)
    fleet.run(5)
    assert not node(fleet, 5).ipam.ring.owners
    world.machines[first_container_on].launch("job", "job")
    fleet.run(3)
    assert world.machines[first_container_on].containers


def test_an_ephemeral_host_owns_only_a_small_block() -> None:
    fleet = new_fleet()
    fleet.run(2 * LEASE)
    assert [piece.size for piece in node(fleet, 2).ipam.ring.owned_ranges(name_of(3))] == [8]


@pytest.mark.slow
@pytest.mark.parametrize("is_taken", [False, True])
def test_an_ephemeral_host_is_fenced_and_removed_and_joins_again(is_taken: bool) -> None:
    fleet = new_fleet()
    machines = fleet.world.machines
    (address,) = machines[3].containers["job"].addresses
    Partition(((3,),)).apply(fleet.world)
    fleet.run(LEASE)
    assert fleet.is_fenced(3)
    provoked(Code.HOST_FENCED, lease_problems(node(fleet, 3)))
    fleet.run(LEASE - 1)
    assert fleet.known_by(1) == {3}
    fleet.run(LEASE)
    assert fleet.known_by(1) == fleet.known_by(2) == set()
    assert all(target.peer != name_of(3) for target in node(fleet, 1).mesh.target_views())
    if is_taken:
        machines[2].launch("heir", "heir", address)
    fleet.run(1)
    Heal().apply(fleet.world)
    fleet.run(90)
    assert not fleet.is_fenced(3)
    assert (machines[3].containers["job"].addresses != {address}) == is_taken


def return_to_full_network(name: str, is_only_name: bool = False) -> Fleet:
    """Host 3 returns after its removal, and the only addresses of a network have gone to host 1."""
    fleet, subnet = new_fleet(), IPv4Network("10.32.9.0/30")
    machines = fleet.world.machines
    if is_only_name:
        machines[3].end("job")
    machines[3].launch("web", name, subnet=subnet)
    fleet.run(2)
    Partition(((3,),)).apply(fleet.world)
    fleet.run(3 * LEASE)
    for ident in ("heir", "other"):
        machines[1].launch(ident, ident, subnet=subnet)
    fleet.run(2)
    assert machines[1].containers.keys() == {"heir", "other"}
    Heal().apply(fleet.world)
    fleet.run(70)
    return fleet


@pytest.mark.gate
@pytest.mark.slow
def test_an_ephemeral_hosts_names_resolve_only_on_itself_until_the_fence_opens() -> None:
    fleet = return_to_full_network("web")
    first, returned = node(fleet, 1), node(fleet, 3)
    now = fleet.world.clock.now
    assert fleet.is_fenced(3)
    assert name_of(3) in first.mesh.routes.unicast_all
    assert [bool(host.names.lookup("web")) for host in (first, returned)] == [False, True]
    assert first.names.digest(True, now) == returned.names.digest(True, now), "gossip is idle"
    assert first.networks.hosts.digest(True, now) == returned.networks.hosts.digest(True, now)
    (job,) = fleet.world.machines[3].containers["job"].addresses
    assert first.networks.hosts.shared_holder(job.ip) is None

    fleet.world.machines[1].end("other")
    fleet.run(10)
    assert not fleet.is_fenced(3)
    assert first.names.lookup("web") == returned.names.lookup("web") != ()
    assert first.names.lookup("job") == (job.ip,)
    assert first.networks.hosts.shared_holder(job.ip) == name_of(3)


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize("name", ["web", "_oneoff.web"], ids=["DNS name", "identity for policy"])
def test_its_names_do_not_pass_to_the_heirs_of_its_addresses(name: str) -> None:
    """The invariants check every step; ``scripts/stress mutants`` shows that they notice."""
    fleet = return_to_full_network(name, is_only_name=True)
    assert fleet.is_fenced(3)
    assert not node(fleet, 1).names.catalog.of_service(f"web.{DOMAIN}")


@pytest.mark.slow
@pytest.mark.parametrize("is_isolated", [False, True])
def test_an_ephemeral_host_stays_fenced_while_another_host_has_its_fixed_address(is_isolated: bool) -> None:
    fleet, fixed = new_fleet(), IPv4Interface("192.168.7.5/24")
    machines, fact = fleet.world.machines, has_shared_address(fixed)
    if is_isolated:
        network = Network(name="shop", subnet=str(fixed.network))
        machines[1].call(lambda: node(fleet, 1).networks.create(network, fleet.world.clock.now))
        fact = has_isolated_address(network.id, fixed.ip)

    def take(number: int) -> None:
        host = node(fleet, number)
        machines[number].call(lambda: host.ipam.claim(0, "db", fixed.ip, 24, fleet.world.clock.now))
        machines[number].call(lambda: host.networks.advertise("db", None, [fact]))

    take(3)
    Partition(((3,),)).apply(fleet.world)
    fleet.run(LEASE + 1)
    take(2)
    Heal().apply(fleet.world)
    fenced = set()
    fleet.world.invariants.after_event = lambda _: fenced.add(fleet.is_fenced(3))
    fleet.run(70)
    assert fenced == {True}
    assert node(fleet, 3).leases.holder.taken_addresses() == [("db", fixed.ip)]
    machines[3].call(lambda: node(fleet, 3).ipam.release("db", None, fleet.world.clock.now))
    assert not fleet.is_fenced(3)


@pytest.mark.slow
@pytest.mark.parametrize("reported_at", [1.5 * LEASE, 2.9 * LEASE])
def test_names_that_others_reported_do_not_wait_for_its_return(
    reported_at: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet = new_fleet()
    first, clock = node(fleet, 1), fleet.world.clock
    (address,) = fleet.world.machines[3].containers["job"].addresses
    (outdated,) = first.names.encode_all("weave", clock.now)
    fleet.world.crash(3, power=False)
    Partition(((3,),)).apply(fleet.world)
    fleet.run(reported_at)
    fleet.world.machines[1].call(lambda: first.names.merge("weave", outdated, name_of(2), False, clock.now))
    fleet.run(3 * LEASE - reported_at)
    fleet.world.machines[1].launch("heir", "heir", address)
    Heal().apply(fleet.world)
    fleet.world.start(3)
    for encode in ("encode_all", "encode_some"):  # its tombstones are late
        monkeypatch.setattr(node(fleet, 3).names, encode, lambda *_: [])
    fleet.run(5)
    assert name_of(3) in first.mesh.peers()
    assert not first.names.lookup("job")


def test_a_shared_address_of_a_network_is_not_taken() -> None:
    fleet, address = new_fleet(), IPv4Interface("192.168.7.5/24")
    network = Network(name="shop", subnet=str(address.network), shared=(str(address.ip),))
    other = node(fleet, 1).networks
    fleet.world.machines[1].call(
        lambda: other.advertise("vip", network, [has_isolated_address(network.id, address.ip)])
    )
    fleet.run(1)
    networks = node(fleet, 3).networks
    assert networks.hosts.holder(network, address.ip) == name_of(1)
    assert not is_used_elsewhere(address, networks)


@pytest.mark.slow
def test_after_the_loss_of_its_state_its_containers_get_new_addresses() -> None:
    fleet = new_fleet()
    containers = fleet.world.machines[3].containers
    before = set(containers["job"].addresses)
    fleet.world.crash(3, power=False)
    fleet.world.start(3, disk="lost")
    fleet.run(3 * LEASE)
    assert not fleet.is_fenced(3)
    assert containers["job"].addresses.isdisjoint(before)


def test_the_invariant_notices_a_removal_before_the_fence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expiry, "LEASES_UNTIL_REMOVAL", 0.1)
    fleet = new_fleet()
    fleet.world.crash(3, power=False)
    with pytest.raises(Violation, match="unique-addresses"):
        fleet.run(LEASE)


@pytest.mark.slow
def test_an_ephemeral_host_keeps_its_lease_with_any_permanent_host() -> None:
    fleet = new_fleet()
    for alone in (1, 2):
        Partition(((alone,),)).apply(fleet.world)
        for _ in range(4 * LEASE):
            fleet.run(1)
            assert not fleet.is_fenced(3)
        assert f"h{3 - alone}" in provoked(Code.REMOVAL_BLOCKED, lease_problems(node(fleet, alone)))
        assert lease_problems(node(fleet, alone))[0].hosts == (format_name(name_of(3 - alone)),)
        Heal().apply(fleet.world)
        fleet.run(70)
        assert fleet.known_by(alone) == {3}


@pytest.mark.slow
def test_a_restarted_permanent_host_counts_from_its_start() -> None:
    fleet = new_fleet()
    for number in (2, 3):
        fleet.world.crash(number, power=False)
    fleet.run(3 * LEASE)
    fleet.world.start(2)
    fleet.run(2 * LEASE - 1)
    assert fleet.known_by(1) == {3}
    fleet.run(5)
    assert fleet.known_by(1) == set()


@pytest.mark.slow
def test_an_ephemeral_host_outlives_its_sponsor() -> None:
    fleet = new_fleet()
    view = node(fleet, 1).members.view
    sponsor = 1 if view.keys[name_of(1)] in view.ephemeral[name_of(3)].sponsors else 2
    other = 3 - sponsor
    fleet.world.crash(sponsor, power=True)
    fleet.world.machines[other].call(lambda: node(fleet, other).members.commands.remove(name_of(sponsor)))
    fleet.run(3 * LEASE)
    assert not fleet.is_fenced(3)
    fleet.shut_down(3)
    fleet.run(1)
    assert fleet.known_by(other) == set()


@pytest.mark.slow
def test_a_host_whose_clock_stood_still_trusts_its_lease_no_longer_than_the_handshake() -> None:
    fleet = new_fleet()
    Partition(((3,),)).apply(fleet.world)
    fleet.run(3 * LEASE)
    paused, clock = node(fleet, 3), fleet.world.clock
    fleet.world.invariants.after_event = lambda _: None
    paused.leases.holder.expires_at = clock.mono + 1000
    fleet.world.machines[3].call(lambda: None)
    assert not fleet.is_fenced(3)
    fenced_with_link = []
    fleet.world.invariants.after_event = lambda _: (
        fenced_with_link.append(fleet.is_fenced(3)) if paused.mesh.neighbours else None
    )
    Heal().apply(fleet.world)
    fleet.run(90)
    assert (fenced_with_link[0], fenced_with_link[-1]) == (True, False)


def shrunken_fleet(hosts: int, pause: float) -> Fleet:
    """Host 2 loses power, and host 3 leaves after the pause. The topology keeps the link between them."""
    settings = Settings(hosts=hosts, targets=1, frames=True, sleeve=True, seeds=(1,), password=b"secret")
    fleet = Fleet(World(settings, "ephemeral"), (2, 3))
    for number in fleet.ephemeral:
        fleet.world.start(number)
    fleet.run(20)
    fleet.world.crash(2, power=True)
    fleet.run(pause)
    fleet.shut_down(3)
    return fleet


@pytest.mark.slow
@pytest.mark.parametrize(("hosts", "pause"), [(4, 0), (4, 5), (FULL_MESH_LIMIT + 2, 0)])
def test_a_removed_host_is_ephemeral_as_long_as_it_is_listed(hosts: int, pause: float) -> None:
    """With any other role, ``status`` would report its blocked path."""
    fleet, roles = shrunken_fleet(hosts, pause), []
    for _ in range(2 * LEASE):
        listed = (host for number in fleet.permanent for host in node(fleet, number).hosts.all())
        roles.append({host.role for host in listed if host.id == name_of(3)})
        fleet.run(0.5)
    assert set().union(*roles) == {Role.EPHEMERAL}
    assert not roles[-1]


@pytest.mark.slow
def test_a_host_that_joins_again_without_udp_has_not_left() -> None:
    fleet = shrunken_fleet(4, pause=5)
    fleet.run(1)
    for number in fleet.permanent:
        Filter(3, number, datagrams=True).apply(fleet.world)
    fleet.world.start(3)
    fleet.run(10)
    returned = node(fleet, 1).hosts[name_of(3)]
    assert returned.connected
    assert returned.state is not HostState.LEFT


def sizes(fleet: Fleet) -> Counter[str]:
    """Of both permanent hosts together."""
    total = Counter[str]()
    for number in fleet.permanent:
        machine = fleet.world.machines[number]
        daemon = machine.daemon
        total["stored bytes"] += sum(len(key) + len(value) for _, key, value in machine.disk.load())
        total["ring entries"] += len(daemon.ipam.ring.entries)
        for channel in (daemon.ipam, daemon.node.members, daemon.names, daemon.networks.hosts):
            total["bytes for a join"] += sum(map(len, channel.encode_all("weave", daemon.now)))
        total["addresses"] += sum(piece.size for piece in daemon.ipam.ring.owned_ranges(machine.name))
    return total


@pytest.mark.slow
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize(
    ("together", "baseline", "hosts"), [(4, 12, 32), pytest.param(10, 100, 10_000, marks=pytest.mark.long)]
)
def test_no_state_grows_as_hosts_come_and_go(together: int, baseline: int, hosts: int) -> None:
    fleet = new_fleet(together)
    machines, first = [fleet.world.machines[number] for number in fleet.ephemeral], Counter[str]()
    for count in range(together, hosts + 1, together):
        for machine in machines:
            fleet.world.start(machine.number, disk="lost")
            machine.launch("job", "job")
            machine.launch("isolated", "", subnet=WINDOW)
        fleet.run(8)
        assert all(len(machine.containers) == 2 for machine in machines), count
        for machine in machines[::2]:
            fleet.shut_down(machine.number)
        for machine in machines[1::2]:
            fleet.world.crash(machine.number, power=True)
        fleet.run(3 * LEASE)
        if count == baseline:
            first = sizes(fleet)
    last = sizes(fleet)
    assert last["addresses"] == UNIVERSE.num_addresses
    assert all(last[what] <= 1.25 * first[what] for what in last), (first, last)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [12, 16, 47])
def test_random_histories(seed: int) -> None:
    history = ephemeral_history(seed)
    history.play(history.new_world())


def test_an_ephemeral_host_gets_a_block_while_the_coordinator_has_a_full_disk() -> None:
    fleet = new_fleet()
    machines = fleet.world.machines
    machines[2].launch("first", "", subnet=SMALL_SUBNET)
    fleet.run(1)
    machines[1].disk.full = True
    machines[3].launch("second", "", subnet=SMALL_SUBNET)
    fleet.run(5)
    assert "second" in machines[3].containers


def test_an_ephemeral_host_gets_an_address_from_a_host_that_owns_only_the_reserve() -> None:
    fleet = new_fleet()
    worker = fleet.world.machines[3]
    fleet.world.crash(1, power=False)
    for number in range(MAX_BLOCK):
        worker.launch(f"job{number}", "")
    fleet.run(10)
    assert len(worker.containers) == MAX_BLOCK + 1
    assert [piece.size for piece in node(fleet, 2).ipam.ring.owned_ranges(worker.name)] == [MAX_BLOCK, 1]


def borrow(fleet: Fleet, number: int, piece: IPv4Network) -> bool:
    ipam = node(fleet, number).ipam
    fleet.world.machines[number].call(
        lambda: ipam.pieces.request([network_range(piece)], fleet.world.clock.now)
    )
    fleet.run(1)
    return network_range(piece) in ipam.owned.borrowed_pieces


@pytest.mark.slow
def test_a_piece_is_lent_to_one_host_and_only_if_its_shares_are_unused() -> None:
    fleet = new_fleet(2)
    machines, ring = fleet.world.machines, node(fleet, 1).ipam.ring
    pieces = IPv4Network("10.32.128.0/17").subnets(new_prefix=23)
    owned = ring.owned_ranges(name_of(2))
    free, used, *_ = (piece for piece in pieces if not subtract([network_range(piece)], owned))
    machines[2].launch("stand-in", "", subnet=used)
    assert not borrow(fleet, 3, used)
    assert borrow(fleet, 3, free)
    assert not borrow(fleet, 4, free)
    lent = [part.clip(network_range(free)).size for part in node(fleet, 2).ipam.ring.owned_ranges(name_of(3))]
    assert max(lent) == MAX_BLOCK

    Partition(((3,),)).apply(fleet.world)
    fleet.run(3 * LEASE)
    Heal().apply(fleet.world)
    fleet.run(70)
    assert not fleet.is_fenced(3)
    assert not node(fleet, 3).ipam.owned.borrowed_pieces, "they end with the removal"


@pytest.mark.slow
def test_an_ephemeral_host_stays_revoked_when_its_removed_sponsor_returns() -> None:
    fleet = new_fleet()
    view = node(fleet, 1).members.view
    sponsor = 1 if view.keys[name_of(1)] in view.ephemeral[name_of(3)].sponsors else 2
    other, members = fleet.world.machines[3 - sponsor], node(fleet, 3 - sponsor).members
    fleet.world.crash(sponsor, power=True)
    other.call(lambda: members.commands.remove(name_of(sponsor)))
    fleet.run(10)
    other.call(lambda: members.commands.revoke_ephemeral(name_of(3)))
    fleet.run(3 * LEASE)
    assert not fleet.known_by(other.number)
    fleet.world.start(sponsor)
    fleet.run(4 * LEASE)
    assert name_of(sponsor) in members.view.keys
    assert fleet.is_fenced(3)
    assert not fleet.known_by(other.number)


def test_a_permanent_host_without_support_is_reported() -> None:
    fleet = new_fleet()
    assert not lease_problems(node(fleet, 1))
    fleet.world.machines[2].call(lambda: node(fleet, 2).members.publish(GRANTS_LEASES, b""))
    fleet.run(2)
    for number in (1, 3):
        assert "h2" in provoked(Code.EPHEMERAL_UNSUPPORTED, lease_problems(node(fleet, number)))
