"""When a new neighbour gets the complete state."""

import math

from mesh.builders import at, make_link
from tulle.mesh.gossip.initial_sync import MAX_DELAY_SECONDS, QUIET_SECONDS, InitialSync
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName


def _initial_sync(*links: object) -> InitialSync:
    table = LinkTable()
    for link in links:
        table.add(link)  # type: ignore[arg-type]
        table.mark_up(link)  # type: ignore[arg-type]
    return InitialSync(table)


def test_weave_peers_are_synced_immediately_and_tulle_peers_when_no_more_appear() -> None:
    foreign, ours = make_link(1, 2, is_tulle=False), make_link(2, 3)
    sync = _initial_sync(foreign, ours)
    sync.plan(foreign, at(0))
    assert sync.due(at(0)) == [foreign]
    sync.plan(ours, at(0))
    assert sync.due(at(0)) == []
    assert sync.next_deadline() == QUIET_SECONDS
    assert sync.due(at(QUIET_SECONDS)) == [ours]
    assert sync.next_deadline() == math.inf


def test_many_new_neighbours_delay_it_only_up_to_a_limit() -> None:
    links = [make_link(number, number + 1) for number in range(1, 21)]
    sync = _initial_sync(*links)
    for number, link in enumerate(links):
        sync.plan(link, at(number * 0.05))
    assert sync.next_deadline() == MAX_DELAY_SECONDS


def test_a_sync_can_be_cancelled() -> None:
    link = make_link(1, 2)
    sync = _initial_sync(link)
    sync.plan(link, at(0))
    sync.cancel(PeerName(2))
    sync.cancel(PeerName(3))
    assert sync.due(at(9)) == []
