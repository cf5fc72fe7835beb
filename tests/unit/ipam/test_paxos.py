from random import Random
from typing import Any

import pytest

from ipam.builders import A, B, C, claims_of, peer, vectors
from tulle.ipam import paxos
from tulle.ipam.paxos import MAX_ROUND, NO_VOTE, Elector, NodeId, Proposal, Vote
from tulle.mesh.peername import PeerName


def as_sets(known: dict[NodeId, Vote]) -> dict[NodeId, Any]:
    return {
        node: (claims.promise, claims.accepted, frozenset(claims.value), claims.origin)
        for node, claims in known.items()
    }


@pytest.mark.parametrize("vector", vectors("paxos-step"), ids=lambda vector: vector["name"].split(" (")[0])
def test_steps_equal_the_reference(vector: dict[str, Any]) -> None:
    request, expected = vector["req"], vector["res"]
    elector = Elector(NodeId(peer(request["Name"]), int(request["UID"])), request["Quorum"])
    elector.votes = claims_of(request.get("Knows"))
    if request.get("Value") == "propose":
        elector.propose()
        elector.vote()
    else:
        updated = elector.update(claims_of(request["Gossip"]))
        assert updated == expected["updated"]
        if updated:
            assert elector.vote() == expected["thought"]
    assert as_sets(elector.votes) == as_sets(claims_of(expected["knows"]))
    chosen = elector.consensus()
    assert (chosen is not None) == expected["consensus"]
    if chosen is not None:
        """With several candidates (only possible here, where votes are invented) any of them is right."""
        candidates = [set(claims.value) for claims in elector.votes.values() if claims.accepted.round]
        assert set(chosen) in candidates
        assert set(map(peer, expected["value"])) in candidates


def electors(count: int, quorum: int) -> list[Elector]:
    return [Elector(NodeId(PeerName(number + 1), 7), quorum) for number in range(count)]


def tell(source: Elector, target: Elector) -> None:
    if target.update(source.votes):
        target.vote()


def test_a_quorum_of_one_decides_immediately() -> None:
    (elector,) = electors(1, 1)
    elector.propose()
    elector.vote()
    assert elector.consensus() == (1,)


def test_a_majority_is_enough() -> None:
    one, two, _ = electors(3, 2)
    one.propose()
    one.vote()
    assert one.consensus() is None
    tell(one, two)
    tell(two, one)
    assert one.consensus() is None
    tell(one, two)
    assert two.consensus() == (1, 2)
    tell(two, one)
    assert one.consensus() == (1, 2)


@pytest.mark.parametrize(("count", "quorum"), [(4, 3), (5, 3), (6, 4)])
def test_two_minorities_never_decide(count: int, quorum: int) -> None:
    everybody = electors(count, quorum)
    sides = [everybody[: count // 2], everybody[count // 2 :]]
    sides = [side for side in sides if len(side) < quorum]
    for _ in range(6):
        for side in sides:
            for elector in side:
                elector.propose()
                elector.vote()
                for source in side:
                    for target in side:
                        tell(source, target)
    assert all(elector.consensus() is None for side in sides for elector in side)


Frozen = tuple[tuple[NodeId, Vote], ...]
World = tuple[tuple[Frozen, ...], frozenset[Frozen]]


def freeze(elector: Elector) -> Frozen:
    return tuple(sorted(elector.votes.items(), key=lambda item: item[0]))


def thaw(index: int, known: Frozen, quorum: int) -> Elector:
    elector = Elector(NodeId(PeerName(index + 1), 7), quorum)
    elector.votes = dict(known)
    return elector


def successors(world: World, quorum: int, proposals: int) -> list[World]:
    """Every step anybody could take next: a proposal, or the arrival of anything that was ever said."""
    nodes, said = world
    rounds = max((claims.promise.round for known in nodes for _, claims in known), default=0)
    steps = []
    for index, known in enumerate(nodes):
        arrivals: list[Frozen | None] = list(said)
        for heard in arrivals + ([None] if rounds < proposals else []):
            elector = thaw(index, known, quorum)
            if heard is None:
                elector.propose()
                elector.vote()
            elif not elector.update(dict(heard)):
                continue
            else:
                elector.vote()
            frozen = freeze(elector)
            steps.append(((*nodes[:index], frozen, *nodes[index + 1 :]), said | {frozen}))
    return steps


@pytest.mark.slow
@pytest.mark.parametrize(("count", "quorum", "proposals"), [(2, 2, 2), (3, 2, 1)])
def test_no_order_of_messages_gives_two_decisions(count: int, quorum: int, proposals: int) -> None:
    """All schedules of few proposals, with every message delayed, repeated, reordered or lost."""
    start: World = (tuple(() for _ in range(count)), frozenset())
    seen = {start}
    todo = [start]
    choices = set()
    while todo:
        world = todo.pop()
        for step in successors(world, quorum, proposals):
            if step in seen:
                continue
            seen.add(step)
            todo.append(step)
            chosen = {thaw(index, known, quorum).consensus() for index, known in enumerate(step[0])} - {None}
            assert len(chosen) <= 1
            choices |= chosen
    assert choices


@pytest.mark.slow
@pytest.mark.parametrize(("count", "quorum"), [(3, 2), (4, 3), (5, 3)])
def test_many_proposals_in_random_order_give_one_decision(count: int, quorum: int) -> None:
    """Schedules too many to go through: 60 by chance, with competing proposals and late messages."""
    reached = 0
    for seed in range(60):
        random = Random(seed)
        world: World = (tuple(() for _ in range(count)), frozenset())
        chosen: set[tuple[PeerName, ...] | None] = set()
        for _ in range(40):
            index = random.randrange(count)
            elector = thaw(index, world[0][index], quorum)
            if not world[1] or random.random() < 0.1:
                elector.propose()
                elector.vote()
            elif elector.update(dict(random.choice(sorted(world[1], key=repr)))):
                elector.vote()
            frozen = freeze(elector)
            world = ((*world[0][:index], frozen, *world[0][index + 1 :]), world[1] | {frozen})
            chosen |= {elector.consensus()} - {None}
        assert len(chosen) <= 1
        reached += len(chosen)
    assert reached


def test_two_runs_of_one_host_have_one_vote() -> None:
    elector = Elector(NodeId(A, 2), 2)
    ballot = Proposal(1, NodeId(A, 2))
    vote = Vote(ballot, ballot, (A,), ballot)
    elector.votes = {NodeId(A, 1): vote, NodeId(A, 2): vote}
    assert elector.consensus() is None
    elector.votes[NodeId(B, 1)] = vote
    assert elector.consensus() == (A,)


def test_a_restarted_acceptor_keeps_its_promise() -> None:
    strong = Proposal(5, NodeId(C, 3))
    elector = Elector(NodeId(A, 1), 2, Vote(promise=strong))
    weaker = Proposal(4, NodeId(B, 2))
    elector.update({NodeId(B, 2): Vote(promise=weaker)})
    elector.vote()
    assert elector.own_vote is not None
    assert elector.own_vote.promise == strong


def test_rounds_stop_at_the_largest() -> None:
    elector = Elector(NodeId(A, 1), 1)
    elector.votes = {NodeId(B, 1): Vote(promise=Proposal(MAX_ROUND, NodeId(B, 1)))}
    elector.propose()
    assert elector.votes[NodeId(A, 1)].promise.round == MAX_ROUND


def test_merged_claims_keep_the_later_promise_and_vote() -> None:
    first, second = Proposal(1, NodeId(A, 1)), Proposal(2, NodeId(B, 1))
    mine = Vote(second, first, (A,), first)
    theirs = Vote(first, second, (B,), second)
    assert mine.merged(theirs) == theirs.merged(mine) == Vote(second, second, (B,), second)
    assert NO_VOTE.merged(mine) == mine


def test_there_is_room_for_our_own_vote_among_too_many_electors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paxos, "MAX_ELECTORS", 5)
    elector = Elector(NodeId(A, 1), 2)
    claim = Vote(Proposal(1, NodeId(B, 1)))
    assert elector.update({NodeId(B, uid): claim for uid in range(1, 100)})
    assert not elector.update({NodeId(C, uid): claim for uid in range(1, 100)})
    elector.propose()
    assert len(elector.votes) == 5
    assert elector.own_vote is not None
