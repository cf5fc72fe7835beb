"""Public keys reach all peers, whatever the order; each peer has the last word on its own."""

from collections.abc import Sequence
from contextlib import suppress
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from membership.members_lab import Lab

from tulle.datapath.sleeve.key_ring import EncryptEndToEnd
from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.channel import Broadcast
from tulle.mesh.gossip.early_records import KEEP_SECONDS as STRANGERS_KEPT
from tulle.mesh.gossip.early_records import MAX_RECORDS as MAX_STRANGERS
from tulle.mesh.gossip.peer_records import MIN_INTERVAL
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.node.keys import KEY_DELAY, PublicKeys

ME, FRIEND, OTHER = PeerName(1), PeerName(2), PeerName(3)
UID = 77


def at(mono: float) -> Instant:
    return Instant(mono, 1e9 + mono)


def life(name: PeerName, uid: int = UID) -> PeerSummary:
    return PeerSummary(name, "", uid, 1, None, ())


def keys(me: PeerName = ME, seed: int = 1) -> PublicKeys:
    """Of a host that knows no other member."""
    made = PublicKeys(me, UID, 1376, Random(seed), Lab(1).hosts[1])
    made.known_peers({name: life(name) for name in (ME, FRIEND, OTHER)})
    return made


def everything(one: PublicKeys) -> bytes:
    (payload,) = one.encode_all("weave", at(0))
    return payload


def tell(one: PublicKeys, payload: bytes, mono: float = 0) -> frozenset[object]:
    return one.merge("weave", payload, FRIEND, False, at(mono)).fresh


def order_of(one: PublicKeys) -> EncryptEndToEnd:
    (order,) = one.collect(at(0))
    return order


def said(lives: Sequence[tuple[PeerName, int]]) -> list[bytes]:
    """What peers say in several lives; in each of them they have heard of their earlier ones."""
    payloads: list[bytes] = []
    for name, seed in lives:
        living = keys(name, seed)
        for payload in payloads:
            tell(living, payload)
        payloads.append(everything(living))
    return payloads


@given(st.lists(st.tuples(st.sampled_from([FRIEND, OTHER]), st.integers(2, 9)), max_size=5), st.randoms())
def test_order_and_repetition_of_messages_do_not_matter(
    lives: list[tuple[PeerName, int]], rng: Random
) -> None:
    payloads = said(lives)
    shuffled = [*payloads, *payloads]
    rng.shuffle(shuffled)
    one, other = keys(), keys()
    for payload in payloads:
        tell(one, payload)
    for payload in shuffled:
        tell(other, payload)
    assert everything(one) == everything(other)


def test_an_invalid_public_key_gives_no_secret() -> None:
    assert order_of(keys()).own[0].secret_with(FRIEND, bytes(32)) is None


def test_unsigned_keys_are_forwarded_but_not_used() -> None:
    one, payload = keys(), everything(keys(FRIEND, 2))
    assert set(order_of(one).keys) == set()
    assert tell(one, payload) == {FRIEND}
    assert one.value_of(FRIEND)
    assert tell(one, payload) == frozenset()
    assert one.collect(at(0)) == []
    assert one.encode_some("weave", frozenset((FRIEND,)), at(0)) == [payload]
    assert one.encode_some("weave", frozenset((OTHER,)), at(0)) == []


def test_a_peer_corrects_wrong_data_about_itself() -> None:
    now_living, former = sorted((keys(ME, 8), keys(ME, 9)), key=everything)  # the greater record wins
    friend = keys(FRIEND, 2)
    tell(friend, everything(former))
    before = friend.value_of(ME)
    assert tell(now_living, everything(friend)) == {FRIEND}
    now_living.tick(at(0))
    assert now_living.outbox == [Broadcast(frozenset((ME,)))]
    assert tell(friend, everything(now_living)) == {ME}
    assert friend.value_of(ME) != before
    lie = everything(keys(ME, 10))[:7] + (99).to_bytes(8, "big") + bytes(40)
    tell(now_living, lie, 0)
    now_living.tick(at(MIN_INTERVAL / 2))
    assert len(now_living.outbox) == 1, "not more often than so"
    assert now_living.next_deadline() == MIN_INTERVAL
    now_living.tick(at(MIN_INTERVAL))
    assert len(now_living.outbox) == 2


def test_departed_and_unknown_peers_are_forgotten() -> None:
    one = keys()
    tell(one, everything(keys(FRIEND, 2)))
    one.peers_gone([FRIEND, ME])
    assert not one.value_of(FRIEND)
    assert everything(one) == everything(keys())
    for number in range(MAX_STRANGERS + 5):
        tell(one, everything(keys(PeerName(100 + number), 2)))
    assert everything(one) == everything(keys()), "strangers are not passed on"
    first, last = PeerName(100), PeerName(100 + MAX_STRANGERS)
    one.known_peers({first: life(first), last: life(last)})
    assert one.value_of(first)
    assert not one.value_of(last), "there were too many by then"
    one.known_peers({})
    assert one.next_deadline() == STRANGERS_KEPT
    one.tick(at(STRANGERS_KEPT))
    one.known_peers({first: life(first)})
    assert not one.value_of(first)


def test_values_from_before_a_restart_are_ignored() -> None:
    one = keys()
    tell(one, everything(keys(FRIEND, 2)))
    assert one.value_of(FRIEND)
    one.known_peers({FRIEND: life(FRIEND, UID + 1)})
    one.topology_changed()
    assert not one.value_of(FRIEND)


def test_unknown_formats_are_ignored() -> None:
    assert tell(keys(), b"\x02whatever") == frozenset()


@pytest.mark.parametrize("payload", [b"", b"\x01abc"], ids=["empty", "cut"])
def test_malformed_messages_are_refused(payload: bytes) -> None:
    with pytest.raises(BadMessage):
        tell(keys(), payload)


@pytest.mark.parametrize("record", [bytes(54), bytes(5) + b"\x02" + b"\xff" * 8 + bytes(40)])
def test_impossible_records_are_left_out(record: bytes) -> None:
    """A name of nobody, and a version that nobody can have counted."""
    assert tell(keys(), b"\x01" + record) == frozenset()


@given(st.binary(max_size=200))
def test_any_message_is_parsed_or_refused(payload: bytes) -> None:
    one = keys()
    for said in (payload, b"\x01" + payload):
        with suppress(BadMessage):
            tell(one, said)
    one.tick(at(1))
    order_of(one)


# -- hosts with host keys -----------------------------------------------------------------------------------


def signing(lab: Lab, number: int) -> PublicKeys:
    """The keys of a host that has a host key."""
    made = PublicKeys(PeerName(number), UID, 1376, Random(number), lab.hosts[number])
    made.known_peers({PeerName(name): life(PeerName(name)) for name in lab.hosts})
    return made


def shared(one: EncryptEndToEnd, other: EncryptEndToEnd) -> bytes:
    """What two hosts have in common, as both see it."""
    common = one.own[0].secret_with(other.me, one.keys[other.me])
    assert common is not None
    assert common == other.own[0].secret_with(one.me, other.keys[one.me])
    return common


def test_keys_for_relayed_traffic_of_members_do_not_depend_on_the_password() -> None:
    lab = Lab(2)
    hosts = [signing(lab, 1), signing(lab, 2)]
    lab.introduce()
    orders = [order_of(host) for host in hosts]
    before = shared(*orders)
    lab.hosts[1].commands.rotate(b"a new password")
    lab.settle()
    assert [host.collect(at(0)) for host in hosts] == [[], []]
    assert before == shared(*orders)


def test_no_other_host_can_announce_the_key_of_a_member() -> None:
    lab = Lab(3)
    hosts = [signing(lab, number) for number in lab.hosts]
    lab.introduce()
    true = order_of(hosts[0]).keys
    assert set(true) == {FRIEND, OTHER}
    tell(hosts[0], everything(keys(FRIEND, 99)))
    assert hosts[0].collect(at(0)) == []


def test_only_a_peer_that_never_announces_a_key_becomes_keyless() -> None:
    one = keys()
    tell(one, everything(keys(FRIEND, 2)))
    assert not order_of(one).keyless
    one.peers_gone([FRIEND])
    assert one.collect(at(0)) == []
    assert one.next_deadline() == KEY_DELAY
    assert [order.keyless for order in one.collect(at(KEY_DELAY))] == [{OTHER}]


def test_a_member_without_a_signed_key_is_never_keyless() -> None:
    lab = Lab(2)
    ours = signing(lab, 1)
    lab.introduce()
    tell(ours, everything(keys(FRIEND, 99)))
    assert order_of(ours).keys == {}
    assert ours.collect(at(KEY_DELAY)) == []
