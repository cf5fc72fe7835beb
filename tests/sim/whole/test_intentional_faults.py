"""The simulator finds intentional faults in the product, and reports them correctly."""

from collections.abc import Callable
from ipaddress import IPv4Interface

import pytest

from tulle.instant import Instant
from tulle.ipam import weave
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.paxos import Elector
from tulle.ipam.ring_messages import STATE, MessageHandler
from tulle.ipam.takeover import Takeovers
from tulle.mesh.channel import Broadcast
from tulle.mesh.mesh import Mesh
from tulle.mesh.mesh_events import LinkId
from tulle.names.nameserver import Nameserver
from tulle.names.resolver import Resolver
from tulle.names.visible import VisibleNames
from tulle.networks.channel import NetworkChannel
from tulle.sim.disk import Disk
from tulle.sim.run import run
from tulle.sim.scenarios import SCENARIOS
from tulle.sim.sleeve import SimulatedSleeve

pytestmark = pytest.mark.slow

Plant = Callable[[pytest.MonkeyPatch], None]


def _forgetful_disk(patch: pytest.MonkeyPatch) -> None:
    commit = Disk.commit
    patch.setattr(Disk, "commit", lambda disk, rows: commit(disk, [r for r in rows if r.kind != "ipam-held"]))


def _chatty(patch: pytest.MonkeyPatch) -> None:
    assign = OwnedRanges.assign

    def tell(owned: OwnedRanges, ident: str, interface: IPv4Interface) -> None:
        assign(owned, ident, interface)
        owned._journal.send(Broadcast(STATE))

    patch.setattr(OwnedRanges, "assign", tell)


def _eternal_votes(patch: pytest.MonkeyPatch) -> None:
    def vote(messages: MessageHandler, now: Instant) -> bytes:
        state = weave.State(votes=messages._election.votes)
        return weave.encode_state(state, messages._owned.me, now.wall)

    patch.setattr(MessageHandler, "encode_all", vote)


def _minority(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Elector, "quorum", property(lambda elector: 1, lambda elector, size: None), raising=False)


def _ghost_names(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Nameserver, "container_gone", lambda *arguments: 0)


def _greedy_heirs(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Takeovers, "_recipient", lambda takeovers, inquiry, unasked: takeovers._owned.me)


def _stale_answers(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Resolver, "_clear_cache", lambda resolver: None)


def _one_number(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(NetworkChannel, "_take_number", lambda channel, ident: None)


def _all_names(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(VisibleNames, "_is_on", lambda names, subnet, address, origin=None: True)


def _hoarding(patch: pytest.MonkeyPatch) -> None:
    received = Mesh.received
    hoard: list[bytes] = []

    def keep(mesh: Mesh, link: LinkId, data: bytes, now: Instant) -> None:
        hoard.append(data)
        mesh.hoard = hoard  # type: ignore[attr-defined]
        received(mesh, link, data, now)

    patch.setattr(Mesh, "received", keep)


def _nameless(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SimulatedSleeve, "sender", lambda side, index: None)


@pytest.mark.parametrize(
    ("plant", "scenario", "found"),
    [
        (_forgetful_disk, "chaos", "after its restart"),
        (_minority, "first-division", "have one address"),
        (_chatty, "one-of-five-alone", "allocations were local"),
        (_eternal_votes, "no-votes-after-the-first", "messages of the election"),
        (_ghost_names, "names-within-a-second", "has 1 addresses"),
        (_stale_answers, "names-within-a-second", "is not answered by what"),
        (_hoarding, "flapping-partition", "objects in memory"),
        (_nameless, "tunnels-blocked", "do not get to"),
        (_greedy_heirs, "rmpeer-by-two", "according to their own state"),
        (_one_number, "one-of-five-alone", "come to containers on"),
        (_all_names, "daemon-killed", " answers "),
    ],
)
def test_an_injected_fault_is_found(
    monkeypatch: pytest.MonkeyPatch, plant: Plant, scenario: str, found: str
) -> None:
    plant(monkeypatch)
    failures = (run(SCENARIOS[scenario], seed).failure for seed in range(12))
    assert any(found in failure for failure in failures)
