"""A network outlasts its removal while a host needs it, even an absent host."""

from ipaddress import IPv4Network

import pytest

from networks.channel_lab import NOW, ONE, TWO, exchange, hosts
from tulle.errors import UserError
from tulle.instant import Instant
from tulle.networks.channel import MAX_NETWORKS, NetworkChannel
from tulle.networks.host_advertisements import (
    Fact,
    has_containers_on,
    has_legacy_names,
    has_route,
    uses_network,
)
from tulle.networks.lifecycle import Need, Removal, outcome
from tulle.networks.needs import NOTES_TIMEOUT, restored_needs
from tulle.networks.network import Network

SHOP = Network(name="shop", subnet="10.9.0.0/24")
RUNNING, STOPPED = uses_network(SHOP), has_containers_on(SHOP.id)
ALONE, BOTH = frozenset({ONE}), frozenset({ONE, TWO})


def with_absent_host(fact: Fact, restarts: bool = False) -> NetworkChannel:
    """The first host, after the second has told this and stopped."""
    one, two = hosts()
    one.create(SHOP, NOW)
    two.advertise("db", None, [fact])
    exchange(one, two)
    records = [(save.kind, save.key, save.value or b"") for save in one.needs.update(BOTH, BOTH, NOW)]
    one.hosts.peers_gone([TWO])
    if restarts:
        one = NetworkChannel(ONE, filter(None, one.collect().values()), needs=restored_needs(records))
    assert one.needs.update(ALONE, BOTH, NOW) == []
    return one


@pytest.mark.parametrize(
    ("needs", "by_name", "down", "prune"),
    [
        ([], "REMOVED", "REMOVED", "REMOVED"),
        ([Need.STOPPED], "REMOVED", "KEPT", "KEPT"),
        ([Need.STOPPED, Need.RUNNING], "REMOVED_HERE", "KEPT", "KEPT"),
        ([Need.ABSENT], "REMOVED_HERE", "KEPT", "KEPT"),
    ],
)
def test_the_documented_effects(needs: list[Need], by_name: str, down: str, prune: str) -> None:
    expected = {Removal.BY_NAME: by_name, Removal.COMPOSE_DOWN: down, Removal.PRUNE: prune}
    assert {removal: outcome(removal, needs).name for removal in expected} == expected


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("fact", [RUNNING, STOPPED])
def test_an_absent_host_needs_its_networks_until_it_is_removed(fact: Fact, restarts: bool) -> None:
    one = with_absent_host(fact, restarts)
    with pytest.raises(UserError, match="in use on 1 host"):
        one.remove(SHOP, NOW)
    assert [save.value for save in one.needs.update(ALONE, ALONE, NOW)] == [None]
    one.remove(SHOP, NOW)
    assert not one.live


@pytest.mark.parametrize("has_notes", [False, True])
def test_a_host_that_returns_without_containers_needs_nothing(has_notes: bool) -> None:
    one, (_, two) = with_absent_host(RUNNING), hosts()
    one.needs.update(BOTH, BOTH, NOW)
    assert one.needs.of(SHOP) == {TWO: Need.ABSENT}, "its notes follow the connection"
    if has_notes:
        two.advertise("names", None, [has_legacy_names(SHOP.id)])
        exchange(one, two)
    else:
        one.needs.tick(Instant(NOW.mono + NOTES_TIMEOUT, NOW.wall))
    assert [save.value for save in one.needs.update(BOTH, BOTH, NOW)] == [None]
    assert one.needs.of(SHOP) == {}


@pytest.mark.parametrize("restarts", [False, True])
def test_both_sides_of_a_partition_avoid_the_routes_of_one_side(restarts: bool) -> None:
    vpn, wanted = IPv4Network("10.0.0.0/8"), Network(name="new", subnet="")
    one, (_, two) = with_absent_host(has_route(vpn), restarts), hosts()
    two.advertise("routes", None, [has_route(vpn)])
    assert one.create(wanted, NOW).id == two.create(wanted, NOW).id
    one.needs.update(ALONE, ALONE, NOW)
    assert one.free_subnet(wanted).subnet_of(vpn), "the routes of a removed host no longer matter"


def test_an_absent_host_stays_on_its_own_definition_of_a_changed_network() -> None:
    one = with_absent_host(RUNNING)
    changed = one.create(Network(name="shop", subnet=SHOP.subnet, engine="1", generation=1), NOW)
    assert one.foreign_hosts(changed) == {TWO}
    assert one.shadowed() == []


def test_an_unused_earlier_definition_is_removed_with_its_successor() -> None:
    (one,) = hosts(1)
    one.create(SHOP, NOW)
    one.remove(one.create(Network(name="shop", subnet=SHOP.subnet, engine="1", generation=1), NOW), NOW)
    assert not one.live


def test_a_pruned_network_is_not_restored_beside_a_new_one_of_its_name() -> None:
    (one,) = hosts(1)
    one.remove(one.create(SHOP, NOW), NOW, pruned=True)
    new = one.create(Network(name="shop", subnet="10.8.0.0/24"), NOW)
    one.restore(SHOP.id)
    assert list(one.live) == [new.id]


def test_an_absent_member_needs_its_networks_before_the_ipam_bootstrap() -> None:
    one, no_owners = with_absent_host(RUNNING), ALONE - BOTH
    assert one.needs.update(ALONE, no_owners, NOW, members=BOTH) == []
    assert one.needs.of(SHOP) == {TWO: Need.ABSENT}
    assert [save.value for save in one.needs.update(ALONE, no_owners, NOW, members=ALONE)] == [None]
    assert one.needs.of(SHOP) == {}


def test_the_stored_needs_of_a_host_are_bounded() -> None:
    one, two = hosts()
    stopped = [has_containers_on(f"{number:016x}"[::-1]) for number in range(MAX_NETWORKS)]
    two.advertise("many", None, [*stopped, RUNNING, Fact(RUNNING.number, "no ID" * 100)])
    exchange(one, two)
    (save,) = one.needs.update(BOTH, BOTH, NOW)
    (needs,) = restored_needs([(save.kind, save.key, save.value or b"")])
    assert (needs.running, len(needs.stopped)) == ({SHOP.id}, MAX_NETWORKS - 1)
