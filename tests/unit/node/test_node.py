"""A whole node: its parts are connected, and state is written to disk before it is sent."""

from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from node.world import RANGE, Disk, Member, World
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd
from tulle.datapath.tables import Hop, ShortId, Tables
from tulle.datapath.transport import SendControl, SendFrame, Unanswered
from tulle.datapath.wireguard import WireguardPeer
from tulle.errors import StorageError, UserError
from tulle.ipam.election import ALL_VOTES_TIMEOUT
from tulle.mesh.dialing.address_book import SAVE_SECONDS
from tulle.mesh.outages import NOTICE
from tulle.mesh.peername import PeerName
from tulle.networks.host_advertisements import project_has
from tulle.node.host_states import HostStates
from tulle.node.node_events import Frame, NetworksChanged, UseWireguard

FOO = IPv4Address("10.40.0.77")


def test_two_nodes_meet_and_carry_each_others_frames() -> None:
    one, two = World().pair()
    own = one.node.mesh.peers()[PeerName(1)].short_id
    other = one.node.mesh.peers()[PeerName(2)].short_id
    assert own is not None
    assert other is not None
    assert one.transport.own_id == own == one.tables.self_id
    assert one.tables.routes == {ShortId(other): Hop(two.ip, one.ip)}
    assert two.tables.routes == {ShortId(own): Hop(one.ip, two.tables.routes[ShortId(own)].local_ip)}
    assert any("frames to 00:00:00:00:00:02(h2) go by fastdp" in note for note in one.notes)


def test_an_address_handed_out_is_on_disk_and_known_to_the_owner_only() -> None:
    world = World()
    one, two = world.pair()
    one.ipam.allocate(1, "c1", RANGE, world.now)
    world.settle()
    assert one.answers[1] in one.holds("c1")
    assert any(key == "c1" or b"c1" in value for (_, key), value in one.disk.records.items())
    assert two.holds("c1") == []


def test_a_name_reaches_the_other_node_and_is_removed_with_its_peer() -> None:
    world = World()
    one, two = world.pair()
    one.names.add("c1", "web", FOO, world.now)
    world.pass_time(1)
    assert two.names.lookup("web") == (FOO,)
    world.kill(one)
    world.pass_time(60)
    assert two.names.lookup("web") == ()
    assert PeerName(1) not in two.node.mesh.peers()


def test_a_container_of_a_project_does_not_make_its_other_hosts_reconcile_all_networks() -> None:
    world = World()
    one, two = world.pair()
    one.node.networks.hosts.advertise("c1", [project_has("shop", "web")])
    world.pass_time(1)
    with patch.object(world, "_do", wraps=world._do) as execute:
        two.node.networks.hosts.advertise("c2", [project_has("shop", "db")])
        world.pass_time(1)
    events = [call.args[1] for call in execute.call_args_list if call.args[0] is one]
    assert NetworksChanged() not in events


def test_a_vote_that_cannot_be_stored_is_not_sent() -> None:
    world = World()
    one, two = world.pair()
    one.disk.broken = True
    one.ipam.allocate(1, "c1", RANGE, world.now)
    world.pass_time(60)
    assert 1 not in one.answers
    assert two.ipam.status().entries == ()


def test_an_address_that_cannot_be_stored_is_not_allocated() -> None:
    world = World()
    one, _ = world.pair()
    one.ipam.prime(1, world.now)
    world.pass_time(1)
    one.disk.broken = True
    one.ipam.allocate(2, "c1", RANGE, world.now)
    world.settle()
    refusal = one.answers[2]
    assert isinstance(refusal, UserError)
    assert refusal.status == 507
    assert "disk full" in str(refusal)


def test_everything_continues_when_the_disk_works_again() -> None:
    world = World()
    one, two = world.pair()
    one.disk.broken = True
    one.ipam.allocate(1, "c1", RANGE, world.now)
    world.pass_time(40)
    assert one.notes.count("disk full") == 1
    one.disk.broken = False
    world.pass_time(30)
    assert one.notes.count("the state can be written to disk again") == 1
    assert one.answers[1] in one.holds("c1")
    assert len(two.ipam.status().entries) > 0


def test_a_name_that_cannot_be_stored_is_logged_and_retried() -> None:
    world = World()
    one, two = world.pair()
    one.disk.broken = True
    one.names.add("c1", "web", FOO, world.now)
    world.pass_time(40)
    assert two.names.lookup("web") == ()
    with pytest.raises(StorageError, match="disk full"):
        one.node.raise_unsaved()
    assert one.notes.count("disk full") == 1
    one.disk.broken = False
    world.pass_time(1)
    one.node.raise_unsaved()
    assert two.names.lookup("web") == (FOO,)
    assert one.node.storage_error is None
    assert any(kind.startswith("name") for kind, _ in one.disk.records)


def test_a_restart_keeps_short_id_addresses_and_names() -> None:
    world = World()
    one, two = world.pair()
    one.ipam.allocate(1, "c1", RANGE, world.now)
    one.names.add("c1", "web", FOO, world.now)
    world.pass_time(1)
    before = one.holds("c1")
    world.kill(one)
    again = world.add(1, one.disk)
    world.join(again, two)
    world.pass_time(2)
    assert again.holds("c1") == before
    assert again.names.lookup("web") == two.names.lookup("web") == (FOO,)


def test_a_neighbour_whose_daemon_dies_is_still_sent_frames() -> None:
    world = World()
    one, two = world.pair()
    there = dict(one.tables.routes)
    world.kill(two)
    assert one.tables.routes == there
    world.pass_time(NOTICE + 1)
    assert one.transport.watched, "its kernel is asked whether it lives"


def test_a_peer_that_was_removed_is_sent_nothing() -> None:
    world = World()
    one, two = world.pair()
    world.kill(two)
    one.node.forget_host(PeerName(2))
    world.settle()
    assert one.tables.routes == {}


def test_a_peer_that_was_removed_elsewhere_is_sent_nothing_either() -> None:
    """Even if only an earlier daemon's tables speak of it."""
    world = World()
    one, two, three = (world.add(number) for number in (1, 2, 3))
    for other in (two, three):
        world.join(one, other)
    world.join(two, three)
    three.ipam.allocate(1, "c1", RANGE, world.now)
    world.pass_time(SAVE_SECONDS + 1)
    world.kill(three)
    world.pass_time(1)
    world.kill(two)
    again = world.add(2, two.disk, two.tables)
    world.join(again, one)
    there = Hop("10.0.0.3", "10.0.0.2")
    assert there in again.tables.routes.values()
    one.ipam.takeovers.start(1, PeerName(3), force=True, now=world.now)
    world.pass_time(2)
    assert PeerName(3) not in again.ipam.ring.owners
    assert there not in again.tables.routes.values()


def test_adopted_tables_stay_until_the_peers_are_known() -> None:
    earlier = Tables(ShortId(5), {}, {ShortId(9): Hop("10.0.0.9", "10.0.0.1")})
    one = World().add(1, Disk(), earlier)
    assert ShortId(9) in one.tables.routes


def test_adopted_unencrypted_hops_are_removed_if_there_is_a_password() -> None:
    earlier = Tables(ShortId(5), {}, {ShortId(9): Hop("10.0.0.9", "10.0.0.1")})
    one = World().add(1, Disk(), earlier, password=b"secret")
    assert one.tables.routes == {}


def test_a_lost_path_is_logged_and_its_link_is_not_established() -> None:
    world = World()
    one, two = world.pair()
    one.transport.fail("nothing comes back")
    world.pass_time(1)
    assert "no frames get through to 00:00:00:00:00:02(h2): nothing comes back" in one.notes
    (link,) = one.node.mesh.links()
    assert link.state == "pending"
    assert PeerName(1) not in two.node.mesh.routes.unicast
    one.transport.recover()
    world.pass_time(1)
    assert PeerName(1) in two.node.mesh.routes.unicast


def test_only_results_of_transports_concern_other_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    one, _ = world.pair()
    asked: list[str] = []
    collect = one.node.mesh.collect
    monkeypatch.setattr(one.node.mesh, "collect", lambda: asked.append("mesh") or collect())
    one.transport.events.append(SendFrame(b"echo"))
    assert one.node.collect(world.now, called=False) == [Frame(b"echo")]
    assert not asked
    one.transport.fail("nothing comes back")
    one.node.collect(world.now, called=False)
    assert asked
    assert [link.state for link in one.node.mesh.links()] == ["pending"]


def test_wireguard_is_told_the_next_endpoint_of_a_path_that_does_not_work(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World()
    one, _ = world.pair()
    peer = WireguardPeer(b"key", "fd00::1", None, attempt=1)
    changed = SimpleNamespace(changed_peers=lambda again: frozenset({peer}), forget_addresses=list)
    monkeypatch.setattr(one.node.datapath, "wireguard", changed)
    monkeypatch.setattr(one.node.datapath, "_wireguard_keys", SimpleNamespace(addresses=frozenset()))
    assert one.node.collect(world.now, called=False) == [UseWireguard(frozenset({peer}), frozenset())]


def quorum(host: Member) -> int:
    status = host.ipam.status()
    assert status.paxos is not None
    return status.paxos.quorum


def test_the_election_counts_the_configured_peers() -> None:
    world = World()
    one = world.add(1)
    one.node.connect(["10.0.0.2", "10.0.0.3"], False, world.now)
    world.pass_time(5)
    one.ipam.prime(1, world.now)
    world.settle()
    assert quorum(one) == 3  # at first all of them
    world.pass_time(ALL_VOTES_TIMEOUT + 10)
    assert quorum(one) == 2
    assert one.answers == {}
    world.add(2)
    world.pass_time(60)
    assert one.answers.keys() == {1}


def test_a_host_that_was_launched_with_its_own_address_waits_for_no_other() -> None:
    world = World()
    one = world.add(1)
    one.node.connect(["10.0.0.1"], False, world.now)
    one.ipam.prime(1, world.now)
    world.pass_time(2)
    assert one.answers.keys() == {1}


def test_a_node_works_without_ipam_and_dns() -> None:
    world = World()
    one = world.add(1)
    two = world.add(2, only_mesh=True)
    world.join(one, two)
    one.names.add("c1", "web", FOO, world.now)
    world.pass_time(40)
    assert one.node.next_deadline() < float("inf")
    assert two.node.next_deadline() < float("inf")
    assert (two.node.ipam, two.node.names) == (None, None)
    assert [link.state for link in two.node.mesh.links()] == ["established"]


def test_control_messages_for_closed_links_are_dropped() -> None:
    """Both happen in one turn of the daemon's loop: a heartbeat came, and the link's time is over."""
    world = World()
    one, _ = world.pair()
    (link,) = one.transport.links
    one.transport.events.append(SendControl(link, 0, b""))
    one.node.mesh.closed(link, "nothing was heard", world.now)
    world.settle()
    assert one.transport.links == {}


@pytest.mark.parametrize("transports", [("sleeve",), ("fastdp",)])
def test_with_a_password_the_sleeve_learns_the_keys_of_all_peers(transports: tuple[str, ...]) -> None:
    world = World(sleeve=True)
    world.transports = transports
    one, two, three = (world.add(number, password=b"secret") for number in (1, 2, 3))
    world.join(one, two)
    world.join(two, three)
    world.pass_time(10)
    told = [order for order in one.orders if isinstance(order, EncryptEndToEnd)]
    assert set(told[-1].keys) == {PeerName(2), PeerName(3)}
    assert one.node.encrypts_end_to_end(PeerName(2)) == (transports == ("sleeve",))
    world.kill(three)
    world.pass_time(60)
    told = [order for order in one.orders if isinstance(order, EncryptEndToEnd)]
    assert set(told[-1].keys) == {PeerName(2)}
    assert not one.node.encrypts_end_to_end(PeerName(3))


def test_end_to_end_encryption_is_reported_for_the_short_id_zero() -> None:
    world = World(sleeve=True)
    world.transports = ("sleeve",)
    with patch("tulle.mesh.mesh.draw", side_effect=[1, 0]):
        one, two = (world.add(number, password=b"secret") for number in (1, 2))
    world.join(one, two)
    world.pass_time(10)
    assert one.node.mesh.short_ids[0] == PeerName(2)
    assert one.node.encrypts_end_to_end(PeerName(2))


@pytest.mark.parametrize(("version", "natives"), [("0.8.0", {2, 3}), ("", {2})])
def test_ipam_knows_whether_a_peer_behind_a_relay_runs_tulle(version: str, natives: set[int]) -> None:
    world = World(discovery=False)
    near, relay, far = (
        world.add(1, version="0.8.0"),
        world.add(2, version="0.8.0"),
        world.add(3, version=version),
    )
    world.join(near, relay)
    world.join(far, relay)
    world.pass_time(3)
    assert near.node.mesh.neighbours == {2}
    assert near.ipam.peers.natives == natives


def test_hosts_that_fail_together_cause_one_update_of_the_states() -> None:
    world = World()
    one, *others = [world.add(number) for number in range(1, 6)]
    for other in others:
        world.join(other, one)
    world.pass_time(5)
    for other in others:
        world.kill(other)
    assert len(one.transport.watched) == len(others)
    assert not one.node.failed
    one.transport.events += map(Unanswered, one.transport.watched)
    with patch.object(HostStates, "update", autospec=True, side_effect=HostStates.update) as update:
        one.node.collect(world.now)
    assert len(one.node.failed) == len(others)
    assert update.call_count == 1
