"""Requests for missing descriptions, and corrections with back-off."""

import math
from itertools import pairwise
from random import Random

from mesh.builders import edge, make_link, names, summary
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.repair import (
    MAX_CORRECTION_SECONDS,
    MAX_REQUEST_SECONDS,
    MAX_REQUESTED,
    MissingPeers,
    SelfCorrections,
)
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import Topology


class _Fixture:
    def __init__(self, *kinds: bool) -> None:
        self.requested: list[tuple[int, int]] = []
        self.topology = Topology(summary(1, version=0))
        links = LinkTable()
        for peer, kind in enumerate(kinds, 2):
            link = make_link(peer, peer, is_tulle=kind)
            links.add(link)
            links.mark_up(link)
            self.topology.connect(edge(peer))
            self.topology.add_from_handshake(summary(peer, version=0))
        routes = Routes(self.topology.graph, PeerName(1))
        self.missing_peers = MissingPeers(
            self.topology, routes, links, Random(0), lambda whom, name: self.requested.append((whom, name))
        )


def test_the_neighbour_on_the_route_is_asked() -> None:
    fixture = _Fixture(True, True)
    fixture.topology.merge([summary(3, 1, 9)])
    fixture.missing_peers.topology_changed(10.0)
    assert fixture.missing_peers.due == 11.0
    fixture.missing_peers.tick(10.9)
    assert not fixture.requested
    fixture.missing_peers.tick(11.0)
    assert fixture.requested == [(3, 9)]


def test_another_neighbour_is_asked_if_the_first_cannot_respond() -> None:
    fixture = _Fixture(True, False)
    fixture.topology.merge([summary(3, 1, 9)])
    fixture.missing_peers.topology_changed(0.0)
    fixture.missing_peers.tick(1.0)
    assert fixture.requested == [(2, 9)]


def test_no_request_is_sent_without_a_neighbour_to_ask() -> None:
    fixture = _Fixture(False)
    fixture.topology.merge([summary(2, 1, 9)])
    fixture.missing_peers.topology_changed(0.0)
    fixture.missing_peers.tick(1.0)
    assert not fixture.requested
    assert fixture.missing_peers.due == 3.0


def test_requests_back_off_and_end() -> None:
    fixture = _Fixture(True)
    fixture.topology.merge([summary(2, 1, 9)])
    fixture.missing_peers.topology_changed(0.0)
    gaps = []
    for _ in range(8):
        before = fixture.missing_peers.due
        fixture.missing_peers.tick(before)
        gaps.append(fixture.missing_peers.due - before)
    assert gaps == [2, 4, 8, 16, *[MAX_REQUEST_SECONDS] * 4]
    fixture.topology.merge([summary(9)])
    fixture.missing_peers.tick(fixture.missing_peers.due)
    assert fixture.missing_peers.due == math.inf
    fixture.missing_peers.topology_changed(1000.0)
    assert fixture.missing_peers.due == math.inf


def test_requests_are_not_all_sent_together() -> None:
    fixture = _Fixture(True)
    fixture.topology.merge([summary(2, *names(range(100, 400)))])
    fixture.missing_peers.topology_changed(0.0)
    fixture.missing_peers.tick(1.0)
    assert len(fixture.requested) == MAX_REQUESTED


def test_the_first_correction_is_immediate_and_later_ones_are_delayed() -> None:
    corrections = SelfCorrections()
    moments = []
    mono = 100.0
    while len(moments) < 8:
        corrections.contradicted(mono)
        mono = max(mono, corrections.due)
        assert corrections.tick(mono)
        moments.append(mono)
    assert moments[0] == 100.0
    gaps = [later - earlier for earlier, later in pairwise(moments)]
    assert gaps == [1, 2, 4, 8, 16, MAX_CORRECTION_SECONDS, MAX_CORRECTION_SECONDS]
    assert not corrections.tick(mono)
    corrections.contradicted(mono + 1000)
    assert corrections.due == mono + 1000
