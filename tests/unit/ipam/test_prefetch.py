"""A host has some space before it needs it, unless the others have none to spare."""

import math
from ipaddress import IPv4Interface, IPv4Network
from random import Random

from ipam.builders import NOW, A, B, C, ring
from tulle.instant import Instant
from tulle.ipam.allocations import Allocations
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.prefetch import (
    DELAY_FACTOR,
    MAX_RETRY,
    MIN_RETRY,
    MIN_SPARE,
    SCARCE_STARTER_SHARE,
    STARTER_SHARE,
    Prefetch,
)
from tulle.ipam.ring import Range, Ring
from tulle.ipam.space import Space
from tulle.ipam.space_requests import SpaceRequests
from tulle.mesh.peername import PeerName


class Host:
    """A, which has heard of a ring."""

    def __init__(self, known: Ring, *reachable: PeerName) -> None:
        self.asked: list[tuple[PeerName, Range]] = []
        self.land = OwnedRanges(
            A, IPv4Network((0, 32 - (known.end - 1).bit_length())), Allocations(), Journal()
        )
        self.land.adopt(known)
        self.space_requests = SpaceRequests(Directory(A), Random(1), self.ask)
        self.space_requests.peers.reachable = frozenset(reachable)
        self.provision = Prefetch(
            self.land, self.space_requests, Range(known.start + 1, known.end - 1), Random(1)
        )
        self.provision.update(NOW)

    def ask(self, peer: PeerName, wanted: Range, now: Instant) -> None:
        self.asked.append((peer, wanted))


def owned(*entries: tuple[int, PeerName, int]) -> Ring:
    return ring(*[(token, peer, 0, free) for token, peer, free in entries], size=256)


def test_a_new_peer_soon_requests_a_small_range_from_the_largest_owner() -> None:
    host = Host(owned((0, B, 192), (192, C, 63)), B, C)
    assert NOW.mono <= host.provision.due <= NOW.mono + 8 * DELAY_FACTOR
    host.provision.tick(NOW.later(8 * DELAY_FACTOR))
    assert host.asked == [(B, Range(160, 192))]


def test_a_fair_share_is_as_much_as_each_peer_can_have() -> None:
    host = Host(owned((0, B, 192), (192, C, 63)), B, C)
    prefetch = Prefetch(host.land, host.space_requests, Range(1, 255), Random(1), is_reserve=True)
    prefetch.update(NOW)
    prefetch.tick(NOW.later(1))
    assert host.asked == [(B, Range(192 - 2 * (254 // 3), 192))]  # which the giver halves


def test_the_delay_grows_with_the_number_of_peers() -> None:
    """A cluster that starts, in which all are told of few others."""
    host = Host(owned((0, B, 192), (192, C, 63)), B, C)
    few = host.provision.due - NOW.mono
    host.space_requests.peers.reachable = frozenset(map(PeerName, range(2, 202)))
    host.provision.update(NOW.later(few / 2))
    assert math.isclose(host.provision.due - NOW.mono, few * 100**3)
    host.provision.tick(NOW.later(few * 100**3 + 1))
    asked = host.provision.due
    host.provision.update(NOW.later(few * 100**3 + 2))
    assert host.provision.due == asked


def test_the_prefetch_retries_with_increasing_delays() -> None:
    host = Host(owned((0, B, 256)), B)
    asked = 1.0
    for pause in (
        MIN_RETRY,
        2 * MIN_RETRY,
        4 * MIN_RETRY,
        8 * MIN_RETRY,
        16 * MIN_RETRY,
        MAX_RETRY,
        MAX_RETRY,
    ):
        host.provision.tick(NOW.later(asked))
        assert host.provision.due == NOW.mono + asked + min(pause, MAX_RETRY)
        asked += min(pause, MAX_RETRY)
    assert len(host.asked) == 7
    host.land.adopt(owned((0, B, 128), (128, A, 128)))
    host.provision.update(NOW.later(asked))
    assert host.provision.due == math.inf


def test_short_lived_hosts_request_little_space() -> None:
    """None of them comes back for what it was given."""
    host = Host(Ring(0, 1 << 16).divide([B]), B)
    left = host.land.ring
    for visitor in range(100, 200):
        host.land.adopt(left.report_free(B, lambda piece: piece.size))
        host.provision.tick(Instant(1000.0 * visitor, 0))
        _, wanted = host.asked.pop()
        host.space_requests.fulfilled(wanted)
        left = host.land.ring.grant(Range((wanted.start + wanted.end) // 2, wanted.end), PeerName(visitor))
    assert sum(piece.size for piece in left.owned_ranges(B)) >= 0.8 * 65536


def test_a_small_subnet_of_a_large_range_is_enough() -> None:
    """Such as 10.2.1.0/24 of 10.2.0.0/16; the first and the last address are nobody's."""
    host = Host(Ring(0, 1 << 16).divide([B, C]).report_free(B, lambda piece: piece.size), B, C)
    for length in range(5, 16):
        subnet = Range((1 << length) + 1, (2 << length) - 1)
        provision = Prefetch(host.land, host.space_requests, subnet, Random(1))
        provision.update(NOW)
        provision.tick(NOW.later(1))
        _, wanted = host.asked.pop()
        assert subnet.start <= wanted.start < wanted.end <= subnet.end


def test_owners_with_little_space_and_unreachable_ones_are_not_asked() -> None:
    for known in (owned((0, B, MIN_SPARE - 1), (128, C, 100)), owned((0, C, 256))):
        host = Host(known, B)
        host.provision.tick(NOW.later(1))
        assert host.asked == []


def test_nothing_is_due_before_the_ipam_bootstrap_and_for_owners() -> None:
    assert Host(owned(), B).provision.due == math.inf
    assert Host(owned((0, A, 256)), B).provision.due == math.inf


RESERVE = Range(1 << 15, 1 << 16)


def _with_reserve(known: Ring) -> tuple[Host, Prefetch]:
    host = Host(known.report_free(B, lambda piece: piece.size), B)
    return host, Prefetch(host.land, host.space_requests, RESERVE, Random(1), is_reserve=True)


def _request(host: Host, prefetch: Prefetch, now: Instant) -> Range:
    prefetch.update(now)
    prefetch.tick(now.later(1))
    _, wanted = host.asked.pop()
    host.space_requests.fulfilled(wanted)
    return wanted


def test_the_fair_share_of_the_reserve_comes_with_the_first_container() -> None:
    host, prefetch = _with_reserve(Ring(0, 1 << 16).divide([B]))
    wanted = _request(host, prefetch, NOW)
    assert wanted.size == prefetch.fair_share  # which the giver halves
    host.land.adopt(host.land.ring.grant(Range(wanted.end - STARTER_SHARE, wanted.end), A))
    host.land.assign("web", IPv4Interface((wanted.end - 2, 16)))
    assert _request(host, prefetch, NOW.later(5)).size > RESERVE.size // 2


def test_vanished_hosts_without_containers_leave_most_of_the_reserve() -> None:
    known = Ring(0, 1 << 16).divide([B])
    for visitor in range(100, 200):
        host, prefetch = _with_reserve(known)
        wanted = _request(host, prefetch, NOW)
        known = host.land.ring.grant(Range((wanted.start + wanted.end) // 2, wanted.end), PeerName(visitor))
    assert wanted.size == 2 * SCARCE_STARTER_SHARE
    assert sum(max(piece.clip(RESERVE).size, 0) for piece in known.owned_ranges(B)) > 0.6 * RESERVE.size


def test_space_for_the_shared_network_is_not_taken_from_the_reserve() -> None:
    host, _ = _with_reserve(Ring(0, 1 << 16).divide([B]))
    prefetch = Prefetch(host.land, host.space_requests, Range(1, (1 << 16) - 1), Random(1), avoided=RESERVE)
    assert _request(host, prefetch, NOW).end <= RESERVE.start


def test_a_small_block_of_the_reserve_changes_its_owner_undivided() -> None:
    known = Ring(0, 1 << 16).divide([B])
    for start in range(RESERVE.start, RESERVE.end, 1024):
        known = known.grant(Range(start, start + 512), C)
    host, prefetch = _with_reserve(known)
    donor = Space()
    donor.set_owned(known.owned_ranges(B))
    host.land.assign("web", IPv4Interface((1, 16)))
    assert donor.donation(_request(host, prefetch, NOW)).size == 512
