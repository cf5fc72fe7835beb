"""The channel of containers: what readers get, what is stored, and how a host corrects the others."""

from collections.abc import Iterable

import msgspec
import pytest
from msgspec import structs

from tulle.errors import BadMessage, UserError
from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS
from tulle.mesh.gossip.packed_message import pack
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.resources.containers import replica
from tulle.resources.containers.channel import MIN_TOMBSTONES, ContainersChannel
from tulle.resources.containers.record import (
    Claim,
    ClaimKind,
    ContainerRecord,
    EndpointRecord,
    HostRecord,
    State,
)

NOW = Instant(1000.0, 1_700_000_000.0)
FIRST, SECOND, THIRD = PeerName(1), PeerName(2), PeerName(3)
DB = ContainerRecord(
    host=FIRST,
    id="a" * 64,
    name="shop-db-1",
    project="shop",
    endpoints=(EndpointRecord(addresses=("10.0.0.5",)),),
)
DATA = Claim(host=FIRST, kind=ClaimKind.DATA, project="shop", subject="db")


def channel(host: PeerName, stored: Iterable[tuple[str, str, bytes]] = (), uid: int = 7) -> ContainersChannel:
    return ContainersChannel(HostRecord(host=host, name=f"h{host}", uid=uid), stored)


def deliver(sender: ContainersChannel, *receivers: ContainersChannel) -> int:
    """Send the broadcasts. Returns their bytes."""
    keys = NO_KEYS.union(*(message.keys for message in sender.outbox))
    sender.outbox.clear()
    payloads = sender.encode_some("weave", keys, NOW)
    for receiver in receivers:
        for payload in payloads:
            receiver.merge("weave", payload, FIRST, True, NOW)
    return sum(map(len, payloads))


def repair(*hosts: ContainersChannel) -> None:
    """Compare digests, as neighbours do."""
    for _ in range(2):
        for ours in hosts:
            for theirs in hosts:
                lacking = ours.compare(theirs.digest(True, NOW), True, FIRST, NOW)
                for payload in ours.encode_some("weave", lacking, NOW):
                    theirs.merge("weave", payload, FIRST, False, NOW)
    assert len({host.digest(False, NOW) for host in hosts}) == 1


def on_disk(host: ContainersChannel) -> list[tuple[str, str, bytes]]:
    host.save_now()
    return [(save.kind, save.key, save.value) for save in host.collect(NOW) if save.value is not None]


def owner_and_reader() -> tuple[ContainersChannel, ContainersChannel]:
    owner, reader = channel(FIRST), channel(SECOND)
    owner.put(DB)
    owner.claim(DATA)
    repair(owner, reader)
    owner.outbox.clear()
    return owner, reader


def test_readers_get_records_with_their_host() -> None:
    owner, reader = owner_and_reader()
    former = structs.replace(DB, id="0" * 64, project="", state=State.STOPPED)
    owner.put(former)
    deliver(owner, reader)
    assert reader.all() == reader.of_host(FIRST) == [former, DB]
    assert reader.of_project("shop") == [reader.get(FIRST, DB.id)] == [DB]
    assert {host: record.name for host, record in reader.hosts().items()} == {FIRST: "h1", SECOND: "h2"}


def test_a_claim_outlasts_its_container() -> None:
    owner, reader = owner_and_reader()
    owner.remove(DB.id)
    deliver(owner, reader)
    assert (reader.all(), reader.claims(ClaimKind.DATA)) == ([], [DATA])
    assert (reader.of_project("shop"), reader.changed_projects()) == ([], {"shop"})
    assert reader.claims(ClaimKind.DATA, "blog") == reader.claims(ClaimKind.PORT) == []
    owner.release(DATA)
    deliver(owner, reader)
    assert reader.claims(ClaimKind.DATA) == []


def test_claims_of_ephemeral_hosts_are_ignored() -> None:
    _, reader = owner_and_reader()
    before = reader.claims_generation
    reader.set_ephemeral({FIRST})
    assert (reader.claims(ClaimKind.DATA), reader.all()) == ([], [DB])
    assert reader.claims_generation > before


def test_a_host_without_containers_differs_from_weave_net() -> None:
    reader, topology = channel(SECOND), {FIRST: PeerSummary(FIRST, "h1", 7, 1, None, ())}
    reader.known_peers(topology)
    assert not reader.reports(FIRST)
    deliver(channel(FIRST), reader)
    assert reader.reports(FIRST)
    topology[FIRST] = PeerSummary(FIRST, "h1", 8, 1, None, ())  # it has returned to Weave Net
    assert not reader.reports(FIRST)
    topology.clear()
    assert reader.reports(FIRST)


def test_a_restart_keeps_the_entries_of_all_hosts() -> None:
    owner, reader = owner_and_reader()
    for host, before in ((FIRST, owner), (SECOND, reader)):
        restarted = channel(host, on_disk(before))
        assert (restarted.all(), restarted.claims(ClaimKind.DATA)) == ([DB], [DATA])
        assert restarted.digest(False, NOW) == before.digest(False, NOW)
        assert restarted.collect(NOW.later(60)) == []


def test_containers_are_stored_after_a_delay_and_claims_immediately() -> None:
    owner = channel(FIRST)
    owner.put(DB)
    assert owner.collect(NOW) == []
    assert owner.next_deadline() == NOW.mono + replica.SAVE_DELAY
    assert len(owner.collect(NOW.later(replica.SAVE_DELAY))) == 2
    owner.claim(DATA)
    assert len(owner.collect(NOW.later(replica.SAVE_DELAY))) == 1


def test_a_change_costs_the_same_among_many_containers() -> None:
    owner, reader = owner_and_reader()
    for number in range(900):
        owner.put(structs.replace(DB, id=str(number)))
    deliver(owner, reader)
    owner.put(DB)
    assert not owner.outbox
    owner.put(structs.replace(DB, state=State.STOPPED))
    assert deliver(owner, reader) < 300


def test_tombstones_are_bounded_and_a_host_that_was_away_still_loses_removed_containers() -> None:
    owner, away = owner_and_reader()
    present = channel(THIRD)
    owner.remove(DB.id)
    for number in range(3 * MIN_TOMBSTONES):
        owner.put(structs.replace(DB, id=str(number)))
        owner.remove(str(number))
        deliver(owner, present)
    assert len(on_disk(present)) <= MIN_TOMBSTONES + 4
    repair(away, present)
    assert (away.all(), away.claims(ClaimKind.DATA)) == ([], [DATA])


def test_an_erased_host_does_not_come_back_through_a_host_that_was_away() -> None:
    owner, remover = owner_and_reader()
    away = channel(THIRD)
    repair(owner, remover, away)
    remover.erase(FIRST)
    remover = channel(SECOND, on_disk(remover))
    (stale,) = away.encode_all("weave", NOW)
    assert remover.merge("weave", stale, THIRD, False, NOW).outdated == {FIRST}
    repair(away, remover)
    assert away.all() == remover.all() == []
    assert FIRST not in away.hosts()


def test_an_erased_host_returns_with_claims_that_lose_to_all_others() -> None:
    owner, remover = owner_and_reader()
    remover.erase(FIRST)
    repair(owner, remover)
    assert remover.all() == [DB]
    assert remover.claims(ClaimKind.DATA) == [structs.replace(DATA, generation=0)]


def test_a_claim_that_an_erased_host_has_renewed_meanwhile_loses_too() -> None:
    owner, remover = owner_and_reader()
    remover.erase(FIRST)
    owner.claim(structs.replace(DATA, tenure=1))
    deliver(owner, remover)
    assert remover.claims(ClaimKind.DATA) == []
    repair(owner, remover)
    assert remover.claims(ClaimKind.DATA) == [structs.replace(DATA, generation=0, tenure=1)]


def test_a_host_that_has_lost_its_state_gets_its_claims_back_but_not_its_containers() -> None:
    _, reader = owner_and_reader()
    owner = channel(FIRST, uid=8)
    repair(owner, reader)
    assert (reader.all(), owner.claims(ClaimKind.DATA)) == ([], [DATA])


def test_fields_and_values_of_a_later_version_are_passed_on() -> None:
    relay, reader = channel(SECOND), channel(THIRD)
    entries = {
        "cweb": (1, msgspec.msgpack.encode({"id": "web", "colour": "red"})),
        "cdb": (2, msgspec.msgpack.encode({"id": "db", "endpoints": [{"addresses": ["no address"]}]})),
        "x": (3, b"\xc1"),
    }
    relay.merge("weave", pack(replica.FORMAT, [(FIRST, None, entries)]), FIRST, False, NOW)
    repair(relay, reader)
    assert reader.all() == [ContainerRecord(host=FIRST, id="web")]
    assert b"colour" in reader.encode_all("weave", NOW)[0]


@pytest.mark.parametrize("payload", [b"", b"\1\xc1", pack(1, [(1, None, {"": (1, b"x")})]), pack(1, [1])])
def test_unreadable_messages_are_refused(payload: bytes) -> None:
    with pytest.raises(BadMessage):
        channel(FIRST).merge("weave", payload, SECOND, False, NOW)


def test_a_full_host_refuses_new_records_and_still_removes_them() -> None:
    owner = channel(FIRST)
    large = structs.replace(DB, name="x" * (replica.MAX_HOST_BYTES * 2 // 3))
    owner.put(large)
    with pytest.raises(UserError, match="remove stopped containers"):
        owner.put(structs.replace(large, id="second"))
    owner.remove(DB.id)
    owner.put(structs.replace(large, id="second"))


def test_invented_hosts_leave_room_for_real_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "MAX_HOSTS", 8)
    reader = channel(SECOND)
    reader.known_peers({FIRST: PeerSummary(FIRST, "h1", 7, 1, None, ())})
    for host in (*range(100, 120), FIRST):
        deliver(channel(PeerName(host)), reader)
    assert list(reader.hosts()) == [FIRST, SECOND, 100, 101, 102]
