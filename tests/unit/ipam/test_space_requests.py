from random import Random

from ipam.builders import NOW, A, B, C, ring
from tulle.instant import Instant
from tulle.ipam.directory import Directory
from tulle.ipam.ring import Range
from tulle.ipam.space_requests import TIMEOUT, TULLE_TIMEOUT, SpaceRequests
from tulle.mesh.peername import PeerName

WANTED = Range(1, 15)
RING = ring((0, B, 0, 8), (8, C, 0, 8))


class Asker:
    def __init__(self, *reachable: PeerName, seed: int = 1) -> None:
        self.asked: list[PeerName] = []
        self.space_requests = SpaceRequests(Directory(A), Random(seed), self.note)
        self.space_requests.peers.reachable = frozenset(reachable)

    def note(self, peer: PeerName, wanted: Range, now: Instant) -> None:
        assert wanted == WANTED
        self.asked.append(peer)

    def request(self, seconds: float = 0) -> bool:
        return self.space_requests.request(WANTED, RING, NOW.later(seconds))


def test_one_owner_is_asked_at_a_time_and_again_when_it_does_not_answer() -> None:
    asker = Asker(B, C)
    assert asker.request()
    assert asker.request(TIMEOUT - 0.1)
    assert len(asker.asked) == 1
    assert asker.request(TIMEOUT)
    assert len(asker.asked) == 2


def test_tulle_peers_have_a_shorter_timeout() -> None:
    asker = Asker(B)
    asker.space_requests.peers.natives = frozenset({B})
    asker.request()
    asker.request(TULLE_TIMEOUT)
    assert asker.asked == [B, B]


def test_after_a_denial_the_next_owner_is_asked_until_all_have_denied() -> None:
    asker = Asker(B, C)
    asker.request()
    first = asker.asked[0]
    asker.space_requests.denied(first, WANTED)
    assert asker.request()
    assert set(asker.asked) == {B, C}
    asker.space_requests.denied(asker.asked[1], WANTED)
    assert not asker.request()
    assert asker.request()


def test_after_a_grant_the_next_request_is_sent_immediately() -> None:
    asker = Asker(B)
    asker.request()
    asker.request()
    asker.space_requests.fulfilled(WANTED)
    asker.request()
    assert asker.asked == [B, B]


def test_requests_continue_while_an_owner_is_unreachable() -> None:
    asker = Asker(B)
    assert asker.request()
    asker.space_requests.denied(B, WANTED)
    assert asker.request()
    assert asker.space_requests.unreachable_owners(WANTED, RING) == [C]
    asker.space_requests.forget_denials(NOW.later(1))
    assert asker.request(1)
    assert asker.asked == [B]
    asker.space_requests.forget_denials(NOW.later(TIMEOUT))
    assert asker.request(TIMEOUT)
    assert asker.asked == [B, B]


def test_there_are_no_requests_without_other_owners() -> None:
    assert not Asker(B).space_requests.request(WANTED, ring((0, A, 0, 0)), NOW)


def test_owners_with_more_free_space_are_asked_more_often() -> None:
    mostly = ring((0, B, 0, 1), (2, C, 0, 14))
    counts = {B: 0, C: 0}
    for seed in range(200):
        asker = Asker(B, C, seed=seed)
        asker.space_requests.request(WANTED, mostly, NOW)
        counts[asker.asked[0]] += 1
    assert counts[C] > 150
    assert counts[B] > 0


def test_denials_of_cancelled_requests_are_ignored() -> None:
    asker = Asker(B)
    asker.space_requests.denied(B, WANTED)
    asker.request()
    asker.space_requests.forget_denials(NOW.later(1000))
    asker.space_requests.denied(B, WANTED)
    assert asker.request(1000)
    assert asker.asked == [B, B]
