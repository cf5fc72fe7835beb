"""End-to-end encryption: frames are encrypted for one host, wrapped for relays, and decrypted."""

import contextlib
import random
import select
from collections.abc import Callable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from host.sleeve.sleeve_ends import MTU, NAMES, RELAY, SMALL, A, B, End, addressed
from host.sleeve.sleeve_wire import PATH, tap_frame, tcp_superframe, tcp_syn
from tulle.datapath.sleeve.commands import NativePath, OpenPath, SetPeerNames, UdpAddress, UsePath
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd, KeyPair
from tulle.datapath.tables import ShortId
from tulle.host.sleeve import ciphers, inbound_sessions
from tulle.host.sleeve import end_to_end as module
from tulle.host.sleeve.inbound_sessions import MAX_SESSIONS
from tulle.host.sleeve.paths import SMALL as SMALL_FRAME
from tulle.host.sleeve.relayed_datagrams import MAC, unpack
from tulle.host.sleeve.segmentation import packets
from tulle.host.sleeve.sleeve import Sleeve
from tulle.host.sleeve.vnet_header import PREFIX, VNET, read_tap_header, read_vnet
from tulle.mesh.peername import PeerName

LARGE = addressed(tcp_superframe(random.Random(1).randbytes(60_000)))


@pytest.mark.parametrize("frame", [SMALL, LARGE], ids=["small", "large"])
def test_frames_encrypted_end_to_end_can_be_decrypted(frame: bytes) -> None:
    one, other = End(A), End(B)
    out = one.send(frame)
    assert {via for _, via in one.sent} == {3}
    for parcel in out:
        header = read_tap_header(parcel)
        assert (header.dst, header.src, header.via, header.hops_left) == (2, 1, 3, 64)
        assert parcel[PREFIX : PREFIX + 6] == MAC
        assert frame[PREFIX + 60 : PREFIX + 90] not in parcel
    other.take(*out)
    assert {peer for _, peer in other.got} == {A}
    assert payload(other.got) == payload([(frame, A)])
    assert other.sealed.dropped == other.sealed.unknown_datagrams == 0


def payload(got: list[tuple[bytes, PeerName]]) -> bytes:
    """Of TCP segments in order, or the frame itself."""
    if got[0][0][PREFIX:] == SMALL[PREFIX:]:
        return b"".join(frame[PREFIX:] for frame, _ in got)
    return b"".join(packet[54:] for frame, _ in got for packet in packets(bytearray(frame)))


def test_encrypted_frames_are_valid_packets() -> None:
    (first, *_) = End(A).send(LARGE)
    assert read_vnet(first).gso_size
    cut = list(packets(bytearray(first)))
    assert len(cut) > 10
    assert all(len(one) <= MTU + 14 for one in cut)
    plain = [bytes(VNET.size) + first[VNET.size : PREFIX] + one for one in cut]
    datagrams = [bytes(found[0]) for one in plain if (found := unpack(memoryview(one))) is not None]
    whole = unpack(memoryview(first))
    assert whole is not None
    assert b"".join(datagrams) == bytes(whole[0])
    other = End(B)
    other.take(*plain)
    assert other.got
    assert other.sealed.dropped == 0


def announced_mss(relay_only: frozenset[PeerName]) -> int:
    one, other = End(A), End(B)
    one.sealed.set_keys(EncryptEndToEnd(A, MTU, {B: b"b"}, (KeyPair(0, one.common),), relay_only=relay_only))
    other.take(*one.send(addressed(tcp_syn(b"\x02\x04" + (MTU - 40).to_bytes(2)))))
    return int.from_bytes(other.got[0][0][-2:])


def test_a_segment_of_the_clamped_mss_is_the_largest_that_takes_one_datagram() -> None:
    size = announced_mss(frozenset({B})) - 12  # time stamps
    for extra, datagrams in ((0, 1), (1, 2)):
        parcels = End(A).send(addressed(tcp_superframe(bytes(size + extra))))
        assert sum(len(list(packets(bytearray(parcel)))) for parcel in parcels) == datagrams


def test_the_mss_is_not_clamped_while_a_direct_path_may_follow() -> None:
    assert announced_mss(frozenset({RELAY})) == MTU - 40


def test_small_frames_are_batched_until_the_flush() -> None:
    one, other = End(A), End(B)
    for _ in range(3):
        assert one.sealed.send(memoryview(bytearray(SMALL)))
    assert one.sent == []
    one.sealed.flush()
    assert len(one.sent) == 1
    other.take(one.sent[0][0])
    assert len(other.got) == 3


def test_forged_replayed_and_foreign_packets_are_dropped_and_counted() -> None:
    one, other = End(A), End(B)
    (parcel,) = one.send(SMALL)
    other.take(parcel)
    other.take(parcel)
    assert (len(other.got), other.sealed.dropped) == (1, 1)
    flipped = parcel[:-1] + bytes((parcel[-1] ^ 1,))
    other.take(flipped)
    assert other.sealed.dropped == 2
    other.take(addressed(parcel, src=3))
    assert other.sealed.unknown_datagrams == 1, "nobody has a key for the relay"
    assert len(other.got) == 1
    third = End(RELAY)
    assert not third.sealed.send(memoryview(bytearray(addressed(SMALL, hops_left=63)))), (
        "it started elsewhere"
    )


def test_a_peer_cannot_spoof_another_source() -> None:
    """It seals a frame that says to come from somebody else, or to go to somebody else."""
    one, other = End(A), End(B)
    one.keys[RELAY] = other.keys[RELAY] = b"r"
    one.set_keys()
    other.set_keys()
    for inner in (addressed(SMALL, src=3), addressed(SMALL, dst=3)):
        sender = one.sealed._sender(B, 3)
        assert sender is not None
        sender.packets.route = 2, 1, 3
        one.sent.clear()
        sender.outward.frame(memoryview(bytearray(inner)))
        sender.outward.flush()
        other.take(*(parcel for parcel, _ in one.sent))
    assert other.got == []
    assert other.sealed.dropped == 2


def test_frames_are_dropped_if_the_key_is_missing_or_invalid_or_the_destination_is_unknown() -> None:
    for end, frame in (
        (End(A, keys={}), SMALL),
        (End(A, common=lambda peer, key: None), SMALL),
        (End(A), addressed(SMALL, dst=99)),
    ):
        assert end.send(frame) == []
        assert end.sealed.without_key == 1


def test_own_frames_are_encrypted_even_if_another_host_has_taken_our_short_id() -> None:
    (parcel,) = End(A).send(addressed(SMALL, src=3))
    assert b"hello" not in parcel


def test_frames_to_a_keyless_peer_are_sent_unchanged() -> None:
    one = End(A)
    one.sealed.set_keys(EncryptEndToEnd(A, MTU, {}, (KeyPair(0, one.common),), keyless=frozenset({B})))
    assert not one.sealed.send(memoryview(bytearray(SMALL)))


def test_new_keys_begin_a_new_session_and_end_the_old_one() -> None:
    one, other = End(A), End(B)
    (before,) = one.send(SMALL)
    other.take(before)
    one.keys[B], one.common = b"new", lambda peer, key: b"n" * 32
    one.set_keys()
    (after,) = one.send(SMALL)
    other.take(after)
    assert len(other.got) == 1
    other.keys[A], other.common = b"new", lambda peer, key: b"n" * 32
    other.set_keys()
    other.take(after, before)
    assert len(other.got) == 2
    assert len(other.sealed._inbound[A]._open) == 1


def test_sessions_of_a_peer_are_few_and_forged_ones_cost_none_that_works() -> None:
    other = End(B)
    working = End(A)
    other.take(*working.send(SMALL))
    for _ in range(50):
        (parcel,) = End(A).send(SMALL)
        other.take(parcel[:-1] + bytes((parcel[-1] ^ 1,)))
    assert len(other.sealed._inbound[A]._open) == 2
    other.take(*working.send(SMALL))
    assert len(other.got) == 2
    for _ in range(2 * MAX_SESSIONS):
        other.take(*End(A).send(SMALL))
    assert len(other.sealed._inbound[A]._open) == MAX_SESSIONS


def test_frames_are_never_delivered_again() -> None:
    """Not after the other end was unreachable for either of both, nor after many more sessions."""
    one, other = End(A), End(B)
    old = [one.send(SMALL)[0] for _ in range(100)]
    other.take(*old)
    for end in (other, one, other):
        present, end.keys = end.keys, {end.name: b""}
        end.set_keys()
        other.take(*old)
        end.keys = present
        end.set_keys()
        other.take(*old)
        assert len(other.got) == 100
        (fresh,) = one.send(SMALL)
        other.take(fresh, fresh)
        assert other.got.pop()[0][PREFIX:] == SMALL[PREFIX:]
        assert len(other.got) == 100
    for _ in range(2 * MAX_SESSIONS):
        other.take(*End(A).send(SMALL))
    other.got.clear()
    other.take(*old, *one.send(SMALL))
    assert len(other.got) == 1


def lose_and_find_peers(end: End) -> None:
    for keys in ({}, end.keys):
        end.keys = keys
        end.set_keys()


def session_of(parcels: list[bytes]) -> bytes:
    found = unpack(memoryview(parcels[0]))
    assert found is not None
    return bytes(found[0][:8])


def test_an_old_session_continues_after_the_receiver_has_lost_the_sender() -> None:
    one, other = End(A), End(B)
    hours = ciphers.MAX_EPOCHS_AHEAD + 10
    for hour in range(hours):
        one.now = other.now = hour * ciphers.LIFETIME
        other.take(*one.send(SMALL))
    lose_and_find_peers(other)
    other.take(*one.send(SMALL))
    assert len(other.got) == hours + 1


def test_a_session_ends_with_its_peer_and_with_its_relay() -> None:
    """Otherwise a VM that returns to a snapshot would repeat nonces."""
    one = End(A)
    sessions = [session_of(one.send(SMALL))]
    one.sealed.path_lost(4)
    assert sessions == [session_of(one.send(SMALL))]
    lose_and_find_peers(one)
    sessions.append(session_of(one.send(SMALL)))
    one.sealed.path_lost(3)
    sessions.append(session_of(one.send(SMALL)))
    sessions.append(session_of(one.send(addressed(SMALL, via=4))))
    assert len(set(sessions)) == 4


def test_the_memory_of_ended_sessions_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbound_sessions, "MAX_REMEMBERED", 10)
    other = End(B)
    for _ in range(30):
        other.take(*End(A).send(SMALL))
    assert len(other.sealed._inbound[A]._ended) == 10


def test_no_two_sessions_have_one_key(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = iter((1, 2))
    monkeypatch.setattr(module.secrets, "randbits", lambda bits: next(numbers))
    first, second = End(A).send(SMALL)[0], End(A).send(SMALL)[0]
    assert first[-40:] != second[-40:]


@given(st.binary(max_size=200), st.integers(0, 2000))
def test_arbitrary_contents_do_no_harm(rest: bytes, stride: int) -> None:
    other = End(B)
    (parcel,) = End(A).send(SMALL)
    for frame in (parcel[:PREFIX] + rest, parcel[: PREFIX + 42] + rest, parcel[:60] + rest):
        superframe = b"\x01\x05" + parcel[2:4] + stride.to_bytes(2, "little") + frame[6:]
        for one in (frame, superframe):
            other.take(one)
    assert other.got == []


class Tap:
    """Keeps what it is given, and gives frames to who takes them."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []

    def on_data(self, take: Callable[[list[memoryview]], None] | None) -> None:
        self.give = take

    def write_data(self, frame: bytes | memoryview) -> bool:
        self.frames.append(bytes(frame))
        return True

    def write_all(self, frames: list[bytes | memoryview]) -> list[bytes | memoryview]:
        return [frame for frame in frames if not self.write_data(frame)]

    def read_one(self) -> bool:
        return False

    def mark_busy(self) -> None:
        pass


@pytest.fixture
def host() -> Iterator[tuple[Sleeve, Tap]]:
    """A whole sleeve, that of B."""
    sleeve, tap = Sleeve(0, "127.0.0.1"), Tap()
    sleeve.use_tap(tap)  # type: ignore[arg-type]
    sleeve.do(SetPeerNames(NAMES))
    sleeve.do(EncryptEndToEnd(B, MTU, {A: b"a"}, (KeyPair(0, lambda peer, key: bytes(32)),)))
    yield sleeve, tap
    sleeve.close()


def by_a_path_of_ours(sleeve: Sleeve, tap: Tap, parcel: bytes) -> None:
    sleeve.deliver((memoryview(bytearray(parcel)),), RELAY)
    sleeve.release_buffers()


def by_a_path_of_weave_s(sleeve: Sleeve, tap: Tap, parcel: bytes) -> None:
    assert sleeve.deliver_plain(parcel[PREFIX:], B, A, RELAY)
    sleeve.release_buffers()


def by_a_tunnel(sleeve: Sleeve, tap: Tap, parcel: bytes) -> None:
    assert tap.give is not None
    tap.give([memoryview(bytearray(addressed(parcel, via=2)))])


@pytest.mark.parametrize("way", [by_a_path_of_ours, by_a_path_of_weave_s, by_a_tunnel])
def test_encrypted_frames_are_decrypted_from_any_transport(
    host: tuple[Sleeve, Tap], way: Callable[[Sleeve, Tap, bytes], None]
) -> None:
    sleeve, tap = host
    (parcel,) = End(A).send(SMALL)
    way(sleeve, tap, parcel)
    (frame,) = tap.frames
    assert frame[PREFIX:] == SMALL[PREFIX:]
    header = read_tap_header(frame)
    assert (header.src, header.dst, header.via) == (1, 2, 1)
    assert set(sleeve.counters().values()) == {0}


def test_encrypted_frames_for_others_are_forwarded_unchanged(host: tuple[Sleeve, Tap]) -> None:
    sleeve, tap = host
    (parcel,) = End(A).send(SMALL)
    by_a_path_of_ours(sleeve, tap, addressed(parcel, dst=3))
    assert [frame[PREFIX:] for frame in tap.frames] == [parcel[PREFIX:]]


def test_pairs_of_relayed_frames_are_reported_once(host: tuple[Sleeve, Tap]) -> None:
    sleeve, tap = host
    assert tap.give is not None
    for dst, via in ((1, 1), (1, 3), (1, 3)):
        tap.give([memoryview(bytearray(addressed(SMALL, dst=dst, src=2, via=via)))])
    assert sleeve.relayed() == {(2, 1)}
    assert sleeve.relayed() == set()


def test_frames_to_a_neighbour_are_not_encrypted_twice(host: tuple[Sleeve, Tap]) -> None:
    sleeve, tap = host
    assert tap.give is not None
    for dst, via in ((1, 1), (1, 3)):
        tap.give([memoryview(bytearray(addressed(SMALL, dst=dst, src=2, via=via)))])
    assert sleeve.undelivered == 2, "there is no path to anybody"


@pytest.mark.parametrize("size", [60, SMALL_FRAME - PREFIX, 1000, MTU])
@pytest.mark.parametrize("count", [1, 3])
def test_no_relayed_frame_waits_for_later_frames(host: tuple[Sleeve, Tap], size: int, count: int) -> None:
    """With its second headers, a small frame can become a large frame."""
    sleeve, tap = host
    relay, other = Sleeve(0, "127.0.0.1"), End(A)
    relay.use_tap(relayed := Tap())  # type: ignore[arg-type]
    relay.do(SetPeerNames(NAMES))
    relay.do(OpenPath(PATH, NativePath(B, 1, 2, None)))
    sleeve.do(OpenPath(PATH, NativePath(RELAY, 2, 1, None)))
    sleeve.do(UsePath(PATH, ShortId(3), UdpAddress("127.0.0.1", relay.socket.port), 1472, 0))
    frames = [addressed(tap_frame(bytes([number]) * size), dst=1, src=2) for number in range(count)]
    assert tap.give is not None
    tap.give([memoryview(bytearray(frame)) for frame in frames])
    with contextlib.closing(relay):
        while len(other.got) < count:
            assert select.select([relay.socket], [], [], 30)[0]
            relay.receive()
            other.take(*relayed.frames)
            relayed.frames.clear()
    assert other.got == [(frame, B) for frame in frames]
