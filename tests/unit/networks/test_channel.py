"""Networks are the same on all hosts, whatever was made and removed where."""

from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from random import Random
from typing import Any

import pytest
from announcements import describe

from networks.channel_lab import NOW, ONE, TWO, exchange, hosts
from testlib.network_numbers import two_with_one_number
from tulle.errors import BadMessage, UserError
from tulle.mesh.channel import Broadcast
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.gossip.removed_records import LATEST
from tulle.mesh.peername import format_name
from tulle.networks import channel as module
from tulle.networks.channel import Entry, NetworkChannel
from tulle.networks.host_advertisements import Topic, has_ipv6_beside, has_isolated_address, uses_network
from tulle.networks.network import TRANSIENT, Network, number_of
from tulle.networks.note_channel import FORMAT, Advertisement


def shop(**more: object) -> Network:
    return Network(**{"name": "shop", "subnet": "", **more})  # type: ignore[arg-type]


def test_a_network_made_on_both_sides_of_a_partition_is_one() -> None:
    one, two = hosts()
    made = [one.create(shop(), NOW), two.create(shop(), NOW)]
    exchange(one, two)
    assert made[0].id == made[1].id
    assert list(one.live.values()) == [made[0]] == list(two.live.values())


def test_only_a_pruned_network_is_restored() -> None:
    one, two = hosts()
    for pruned in (False, True):
        made = one.create(shop(), NOW)
        one.remove(made, NOW, pruned)
        exchange(one, two)
        assert not two.live
        two.restore(made.id)
        exchange(one, two)
        assert (made.id in one.live) is pruned


def test_two_networks_with_one_name_are_distinguished_alike_on_all_hosts() -> None:
    """Their subnets differ, or different engines deal out their addresses."""
    one, two = hosts()
    first = one.create(shop(subnet="10.1.0.0/24"), NOW)
    second = two.create(shop(subnet="10.2.0.0/24"), NOW)
    exchange(one, two)
    assert {first.id, second.id} == set(one.live)
    chosen = one.find("shop")
    assert chosen is not None
    assert chosen == two.find("shop")
    two.remove(chosen, NOW)
    exchange(one, two)
    rest = one.find("shop")
    assert rest is not None
    assert {chosen.id, rest.id} == {first.id, second.id}


def test_networks_with_one_number_from_two_sides_of_a_partition_get_two() -> None:
    """All hosts find the same, in whatever order they hear of it, and later networks change nothing."""
    first, second = two_with_one_number()
    one, two, three = hosts(3)
    one.create(second, NOW)
    two.create(first, NOW)
    assert one.number(second) == two.number(first)
    before = one.generation
    exchange(one, two)
    assert one.generation > before
    assert one.number(first) == two.number(first) == number_of(first.id)
    assert one.number(second) == two.number(second) != number_of(first.id)
    assert one.numbers_until_now(second) == {number_of(first.id), one.number(second)}
    kept = one.number(second)

    two.remove(first, NOW)  # a number that was once taken stays, also over restarts and removals
    two.remove(second, NOW)
    exchange(one, two, three)
    assert not three.live
    three.create(second, NOW)
    exchange(one, two, three)
    assert {host.number(second) for host in (one, two, three)} == {kept}
    saved = [entry for entry in one.collect().values() if entry is not None]
    assert NetworkChannel(ONE, saved).number(second) == kept
    made = three.create(Network(name=first.name, subnet=first.subnet), NOW)
    assert (made.id, three.number(made)) == (first.id, number_of(first.id))


def test_hosts_on_another_network_with_the_same_subnet_are_foreign() -> None:
    one, two, three = hosts(3)
    mine = one.create(shop(subnet="10.1.0.0/24", engine="1"), NOW)
    theirs = two.create(Network(name="blog", subnet="10.1.0.0/16", engine="2"), NOW)
    apart = two.create(Network(name="apart", subnet="10.2.0.0/16"), NOW)
    describe(one, [mine], [])
    exchange(one, two, three)
    before = one.generation
    describe(two, [theirs, apart], [])
    exchange(one, two, three)
    assert one.generation > before
    for host in (one, two, three):
        assert [host.foreign_hosts(network) for network in (mine, theirs, apart)] == [{TWO}, {ONE}, set()]


@pytest.mark.slow
def test_the_advertisement_of_a_new_container_does_not_grow_with_the_others() -> None:
    one, two = hosts()
    networks = [one.create(Network(name=f"n{number}", subnet=""), NOW) for number in range(200)]
    given = [IPv4Interface((int(IPv4Address("10.32.0.1")) + number, 12)) for number in range(2000)]
    sizes = []
    for count in range(1, 201):
        one.hosts.outbox.clear()
        describe(one, networks[:count], [], given=given[: count * 10])
        (news,) = one.hosts.outbox
        assert isinstance(news, Broadcast)
        (payload,) = one.hosts.encode_some("weave", news.keys, NOW)
        sizes.append(len(payload))
        two.hosts.merge("weave", payload, ONE, True, NOW)
    assert max(sizes) < 250
    assert two.hosts.users(networks[199]) == [ONE]
    blocks = two.hosts.blocks()
    assert sum(int.from_bytes(block.bits, "little").bit_count() for block in blocks.values()) == 2000
    assert {block.prefixlen for block in blocks.values()} == {12}
    assert blocks == two.hosts.changed_blocks() == one.hosts.blocks()
    assert two.hosts.changed_blocks() == {}
    two.hosts.peers_gone([ONE])
    assert two.hosts.blocks() == {}
    assert not any(any(block.bits) for block in two.hosts.changed_blocks().values())


def test_an_advertisement_does_not_depend_on_earlier_ones() -> None:
    (one,) = hosts(1)
    rng = Random(1)
    networks = [one.create(Network(name=f"n{number}", subnet=""), NOW) for number in range(20)]
    given = [IPv4Interface((int(IPv4Address("10.32.0.1")) + 100 * number, 12)) for number in range(20)]
    used, held = list(networks[:5]), list(given[:5])
    for _ in range(200):
        for every, here in ((networks, used), (given, held)):
            if rng.random() < 0.6:
                here += [each for each in rng.sample(every, 1) if each not in here]  # type: ignore[operator]
            elif here:
                del here[rng.randrange(len(here))]
        elsewhere = {networks[0].id: rng.sample([networks[0].range[number] for number in range(9)], 2)}
        routes = [IPv4Network("10.99.0.0/24")] if rng.random() < 0.5 else []
        fresh = NetworkChannel(ONE)
        for channel in (one, fresh):
            describe(channel, used, routes, elsewhere, held)
        assert contents(one) == contents(fresh)


def contents(channel: NetworkChannel) -> set[tuple[object, ...]]:
    """What the notes of all hosts say, without empty ones and versions."""
    payloads = channel.hosts.encode_all("weave", NOW)
    notes = [note for one in payloads for note in unpack(one, FORMAT, list[Advertisement], "hosts") or ()]
    return {(note.number, note.entries, note.bits) for note in notes if note.entries or note.bits}


def test_a_removal_is_refused_or_undone_where_containers_run() -> None:
    one, two = hosts()
    made = one.create(shop(), NOW)
    exchange(one, two)
    two.remove(made, NOW)
    describe(one, [made], [])  # they cannot hear of each other
    exchange(one, two)
    assert made.id in one.live
    assert made.id in two.live
    with pytest.raises(UserError, match=r"in use on 1 host"):
        two.remove(made, NOW)
    describe(one, [], [])
    exchange(one, two)
    two.remove(made, NOW)
    exchange(one, two)
    assert not one.live
    assert one.create(shop(), NOW).id == made.id
    exchange(one, two)
    assert made.id in two.live


@pytest.mark.slow
def test_subnets_avoid_the_routes_of_all_hosts_and_other_networks() -> None:
    one, two = hosts()
    describe(two, [], [IPv4Network("10.0.0.0/9"), IPv4Network("10.192.0.0/10")])
    exchange(one, two)
    made = [one.create(Network(name=f"n{number}", subnet=""), NOW) for number in range(200)]
    assert all(network.range.subnet_of(IPv4Network("10.128.0.0/10")) for network in made)
    assert len({network.range for network in made}) == len({one.number(network) for network in made}) == 200


def test_subnets_are_outside_of_the_range_that_all_hosts_share() -> None:
    channel = NetworkChannel(ONE, shared_range=IPv4Network("10.0.0.0/9"))
    made = [channel.create(Network(name=f"n{number}", subnet=""), NOW) for number in range(20)]
    assert all(one.range.subnet_of(IPv4Network("10.128.0.0/9")) for one in made)
    inside = channel.create(Network(name="chosen", subnet="10.1.0.0/24"), NOW)
    assert inside.subnet == "10.1.0.0/24"


def test_hosts_know_the_addresses_that_no_ring_allocates() -> None:
    one, two = hosts()
    made = one.create(shop(subnet="10.1.0.0/24"), NOW)
    address = IPv4Address("10.1.0.7")
    describe(one, [], [], {made.id: [address, address + 1]})
    exchange(one, two)
    assert two.hosts.holder(made, address) == ONE
    assert two.hosts.holder(made, address + 2) is None
    assert one.hosts.holder(made, address) is None, "only other hosts count"
    describe(one, [], [])
    exchange(one, two)
    assert two.hosts.holder(made, address) is None


def test_hosts_know_which_containers_have_ipv6() -> None:
    one, two = hosts()
    first, second, last = (IPv4Address(text) for text in ("10.32.0.1", "10.32.0.2", "223.255.255.255"))
    one.advertise("box", None, map(has_ipv6_beside, (first, last)))
    exchange(one, two)
    for channel in (one, two):
        assert [channel.hosts.has_ipv6(address) for address in (first, second, last)] == [True, False, True]
    assert two.hosts.changes[Topic.NETWORK_USE] == 0
    before = two.hosts.changes[Topic.IPV6]
    one.advertise("box", None, [has_ipv6_beside(last)])
    exchange(one, two)
    assert not two.hosts.has_ipv6(first)
    assert two.hosts.changes[Topic.IPV6] > before
    two.hosts.peers_gone([ONE])
    assert not two.hosts.has_ipv6(last)


def test_the_host_whose_engine_allocates_knows_the_addresses_of_others() -> None:
    one, two, three = hosts(3)
    made = two.create(shop(subnet="172.18.0.0/16", engine=format_name(TWO)), NOW)
    exchange(one, two, three)
    before = [host.generation for host in (one, two, three)]
    used = {made.range[2], made.range[300]}
    describe(one, [made], [], {made.id: used})
    describe(two, [made], [], {made.id: [made.range[3]]})
    exchange(one, two, three)
    assert [host.generation > old for host, old in zip((one, two, three), before, strict=True)] == [
        False,
        True,
        False,
    ]
    assert two.hosts.held_elsewhere(made) == used
    before = [two.generation]
    two.hosts.peers_gone([ONE])
    assert two.hosts.held_elsewhere(made) == set()
    assert two.generation > before[0]


def test_the_end_of_an_overlap_is_a_change() -> None:
    """Even if it was the reason to follow what others use."""
    one, two = hosts()
    one.create(shop(subnet="10.1.0.0/24", engine="1"), NOW)
    theirs = one.create(Network(name="blog", subnet="10.1.0.0/16", engine="2"), NOW)
    describe(two, [], [])
    exchange(one, two)
    before = one.generation
    one.remove(theirs, NOW)
    assert one.generation != before


def test_saved_networks_are_restored() -> None:
    (one,) = hosts(1)
    kept, gone = one.create(shop(), NOW), one.create(Network(name="blog", subnet=""), NOW)
    one.remove(gone, NOW)
    saved = one.collect()
    assert one.collect() == {}
    again = NetworkChannel(ONE, [entry for entry in saved.values() if isinstance(entry, Entry)])
    assert list(again.live) == [kept.id]
    assert again.collect() == {}


def test_a_name_must_be_unique_and_valid() -> None:
    (one,) = hosts(1)
    one.create(shop(), NOW)
    with pytest.raises(UserError, match="there is a network shop already"):
        one.create(shop(subnet="10.3.0.0/24"), NOW)
    for wrong in ("", " a", "a\nb", "a/b", "x" * 300):
        with pytest.raises(UserError, match="cannot be the name"):
            one.create(Network(name=wrong, subnet=""), NOW)
    for name in ("My.Shop", "my shop", "l\u00e4den", "x" * 100):  # as Docker takes them
        assert one.create(Network(name=name, subnet=""), NOW).name == name
    for subnet in ("10.0.0.0/8", "10.3.0.0/30", "10.3.0.1/24", "x"):
        with pytest.raises(UserError, match=r"subnet|cannot be created"):
            one.create(Network(name="y", subnet=subnet), NOW)


def test_malformed_records_are_refused_and_future_formats_skipped() -> None:
    (one,) = hosts(1)
    assert one.merge("weave", b"\x02whatever", TWO, False, NOW).fresh == frozenset()
    assert one.merge("weave", b"\x01\x91\x91\x93\xc4\x01x\x01\x00", TWO, False, NOW).received == frozenset()
    for payload in (b"", b"\x01", b"\x01\x91\xc1"):
        with pytest.raises(BadMessage):
            one.merge("weave", payload, TWO, False, NOW)


def test_a_restarted_daemon_supersedes_its_earlier_advertisement() -> None:
    one, two = hosts()
    made = one.create(shop(), NOW)
    describe(one, [made], [])
    exchange(one, two)
    again = hosts()[0]
    describe(again, [], [])
    exchange(again, two)
    assert two.hosts.users(made) == []


MAX_VERSION = 1 << 53
"""Versions up to 0.5 refuse messages with a higher note version."""


@pytest.mark.parametrize("version", [MAX_VERSION, MAX_VERSION - 1, 1 << 32, (1 << 64) - 1, -1, 0])
@pytest.mark.parametrize("removed", [0, 1])
def test_an_impossibly_high_version_does_not_win_for_ever(version: int, removed: int) -> None:
    """Networks can be removed and created again, and hosts keep those that they use."""
    one, two = hosts()
    made = one.create(shop(), NOW)
    describe(two, [made], [])
    two.merge("weave", pack(FORMAT, ([Entry(made.body, version, removed).sent],)), ONE, False, NOW)
    exchange(one, two)
    assert list(one.live) == [made.id] == list(two.live)
    describe(two, [], [])
    exchange(one, two)
    for _ in range(3):
        one.remove(made, NOW)
        exchange(one, two)
        assert not two.live
        two.create(shop(), NOW)
        exchange(one, two)
        assert list(one.live) == [made.id]


def test_invalid_records_are_skipped_and_the_others_apply() -> None:
    one, _ = hosts()
    good = Network(name="good", subnet="10.1.0.0/24")
    wrong = [(b"x", 1, 0), (good.body, 1, 0, 1 << 16), (Network(name="a/b", subnet="10.1.0.0/24").body, 1, 0)]
    one.merge("weave", pack(FORMAT, ([*wrong, (good.body, 1, 0)],)), TWO, False, NOW)
    assert list(one.live) == [good.id]

    addresses = 1 << 24 | 24
    notes = [(0, 1, 1), (1 << 48, 1, 1), (2, -1, 1), (2, 1 << 40, 1), (2, 1, -1), (2, 1, 1, ["x"], bytes(33))]
    notes += [(2, 0, 1, ["10.0.0.0/33"]), (2, addresses + 9, 1, [], b"\1")]
    used = (2, int(good.id[:2], 16) + 1, 1, [good.id])
    one.hosts.merge("weave", pack(FORMAT, [*notes, used]), TWO, False, NOW)
    assert one.hosts.count == 1
    assert one.hosts.users(good) == [TWO]


def test_a_host_that_was_away_hears_of_removals_however_many_there_were() -> None:
    """They are not in the complete state any more, but it shows an old copy."""
    one, two = hosts()
    made = one.create(shop(), NOW)
    one.advertise("box", made, [uses_network(made), has_isolated_address(made.id, made.range[2])])
    exchange(one, two)
    one.advertise("box", None, ())
    one.remove(made, NOW)
    for number in range(LATEST + 1):
        other = one.create(Network(name=f"n{number}", subnet="10.9.0.0/24"), NOW)
        one.advertise("job", other, [uses_network(other), has_isolated_address(other.id, other.range[2])])
        one.advertise("job", None, ())
        one.remove(other, NOW)
    for mine, theirs in ((one, two), (one.hosts, two.hosts)):
        channels: tuple[Any, Any] = mine, theirs
        assert channels[0].digest(False, NOW) != channels[1].digest(False, NOW)
        keys = channels[1].compare(channels[0].digest(False, NOW), False, ONE, NOW)
        for payload in channels[1].encode_some("weave", keys, NOW):
            outdated = channels[0].merge("weave", payload, TWO, False, NOW).outdated
            assert outdated
            for answer in channels[0].encode_some("weave", outdated, NOW):
                channels[1].merge("weave", answer, ONE, False, NOW)
        assert channels[0].digest(False, NOW) == channels[1].digest(False, NOW)
    assert not two.live
    assert two.hosts.holder(made, made.range[2]) is None


def test_the_oldest_removals_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_REMOVED", 3)
    (one,) = hosts(1)
    made = [one.create(Network(name=f"n{number}", subnet="10.9.0.0/24"), NOW) for number in range(5)]
    for network in made:
        one.remove(network, NOW)
    saved = one.collect()
    assert [saved[network.id] is None for network in made] == [True, True, False, False, False]
    again = NetworkChannel(ONE, [Entry(network.body, 2, 1) for network in made])
    assert again.collect() == {network.id: None for network in made[:2]}


def test_a_host_that_starts_again_corrects_what_others_know_of_it() -> None:
    """Also notes that it does not remember: others have a later version, which removed them."""
    one, two = hosts()
    made = one.create(shop(), NOW)
    for _ in range(3):
        one.advertise("box", made, [uses_network(made)])
        exchange(one, two)
        one.advertise("box", None, ())
        exchange(one, two)
    again = hosts()[0]
    again.advertise("box", made, [uses_network(made)])
    exchange(again, two)
    assert two.hosts.users(made) == [ONE]


def test_a_use_on_a_permanent_host_outranks_the_removal_of_a_transient_network() -> None:
    """Even if they happen on two sides of a partition."""
    first, second = hosts()
    job = first.create(Network(name="job", subnet="10.9.0.0/24", labels={TRANSIENT: "01"}), NOW)
    exchange(first, second)
    assert second.is_transient(job)
    first.remove(job, NOW, pruned=True)
    second.make_permanent(job)
    exchange(first, second)
    assert job.id in first.live
    assert not first.is_transient(job)


@pytest.mark.parametrize("removals_before", [1, 3])
def test_a_new_host_creates_a_network_again_whose_tombstone_it_lacks(removals_before: int) -> None:
    again = shop(subnet="10.8.0.0/24")
    others = [Entry(Network(name=f"n{number}", subnet="10.9.0.0/24").body, 2, 1) for number in range(LATEST)]
    old, new = hosts()
    for entry in (Entry(again.body, 2 * removals_before, 1), *others):
        old.merge("weave", pack(FORMAT, ([entry.sent],)), TWO, True, NOW)
    for payload in old.encode_all("weave", NOW):
        new.merge("weave", payload, ONE, False, NOW)
    new.create(again, NOW)
    for payload in new.encode_all("weave", NOW):
        assert not old.merge("weave", payload, TWO, True, NOW).outdated
    assert list(old.live) == [again.id]
