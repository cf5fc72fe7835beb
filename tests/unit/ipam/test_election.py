from random import Random

import pytest

from ipam.builders import NOW, A, B, C, config
from tulle.ipam.config import Consensus, Observer, Seed
from tulle.ipam.election import ALL_VOTES_TIMEOUT, MAX_SILENCE, NOTHING, REPEAT, Election, Step
from tulle.ipam.paxos import ALL_PEERS, NodeId, Proposal, Vote


def election(bootstrap: Consensus | Seed | Observer, may_vote: bool = True) -> Election:
    return Election(config(bootstrap=bootstrap), Random(1), None, may_vote)


@pytest.mark.parametrize(("peers", "quorum"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (100, 51)])
def test_most_of_the_expected_peers_must_agree(peers: int, quorum: int) -> None:
    assert election(Consensus(peers)).elector.quorum == quorum
    guessed = election(Consensus(None))
    guessed.expect_voters(peers - 1, 0, frozenset())
    assert guessed.elector.quorum == quorum


def test_fewer_peers_later_never_lower_the_majority_nor_a_fixed_number() -> None:
    guessed = election(Consensus(None))
    guessed.expect_voters(4, 0, frozenset())
    guessed.expect_voters(0, 0, frozenset())
    assert guessed.elector.quorum == 3
    fixed = election(Consensus(3))
    fixed.expect_voters(8, 0, frozenset())
    assert fixed.elector.quorum == 2


def test_only_the_votes_of_the_peers_named_at_launch_count() -> None:
    waiting = election(Consensus(None))
    waiting.expect_voters(1, 0, frozenset())
    assert waiting.start(NOW, {B}) == Step(ask=True)  # it cannot get enough votes yet
    assert waiting.expect_voters(1, 0, frozenset({C}))
    ballot = waiting.start(NOW, {B, C}).vote[1].promise
    follows = Vote(promise=ballot)
    assert waiting.merge({NodeId(B, 1): follows}, NOW, {B, C}) == NOTHING
    assert waiting.merge({NodeId(C, 1): follows}, NOW, {B, C}).vote[1].accepted == ballot


def test_own_addresses_in_the_list_are_no_peers() -> None:
    listed = election(Consensus(None))
    listed.expect_voters(3, 0, frozenset())
    assert listed.elector.quorum == 3
    listed.expect_voters(3, 1, frozenset())
    assert listed.elector.quorum == 2


def test_everybody_votes_if_the_peers_named_at_launch_are_observers() -> None:
    waiting = election(Consensus(None))
    waiting.expect_voters(1, 0, frozenset({B}))
    waiting.heard(B, None)
    for attempt in range(MAX_SILENCE + 1):
        assert waiting.elector.voters == {B}
        own = waiting.start(NOW.later(attempt * REPEAT * 1.5), {B, C}).vote
    assert own is not None
    assert (
        waiting.merge({NodeId(C, 1): Vote(promise=own[1].promise)}, NOW, {B, C}).vote[1].accepted
        == own[1].promise
    )


def test_a_peer_named_at_launch_that_is_silent_may_have_bootstrapped_ipam() -> None:
    waiting = election(Consensus(None))
    waiting.expect_voters(1, 0, frozenset({B}))
    for second in range(0, int(ALL_VOTES_TIMEOUT), 5):
        waiting.start(NOW.later(second), {B, C})
        assert waiting.elector.voters == {B}
    waiting.start(NOW.later(ALL_VOTES_TIMEOUT), {B, C})
    assert waiting.elector.voters is ALL_PEERS


def test_all_peers_named_at_launch_must_vote_at_first() -> None:
    waiting = election(Consensus(None))
    waiting.expect_voters(2, 0, frozenset({C}), missing=1)
    assert waiting.start(NOW, {C}) == Step(ask=True)  # B may have divided the range alone
    assert waiting.expect_voters(2, 0, frozenset({B, C}))
    ballot = waiting.start(NOW, {B, C}).vote[1].promise
    follows = Vote(promise=ballot)
    assert waiting.merge({NodeId(C, 1): follows}, NOW, {B, C}) == NOTHING
    assert waiting.merge({NodeId(B, 1): follows}, NOW, {B, C}).vote[1].accepted == ballot


def test_later_a_majority_is_enough() -> None:
    waiting = election(Consensus(None))
    waiting.expect_voters(2, 0, frozenset({C}), missing=1)
    waiting.start(NOW, {C})
    ballot = waiting.start(NOW.later(ALL_VOTES_TIMEOUT), {C}).vote[1].promise
    assert waiting.merge({NodeId(C, 1): Vote(promise=ballot)}, NOW, {C}).vote[1].accepted == ballot


def test_a_single_host_finishes_the_election_immediately() -> None:
    step = election(Consensus(1)).start(NOW, frozenset())
    assert step.chosen == (A,)
    assert step.vote is not None


def test_a_proposal_is_repeated_but_not_immediately() -> None:
    wanting = election(Consensus(3))
    first = wanting.start(NOW, frozenset())
    assert first.vote is not None
    assert wanting.start(NOW.later(REPEAT - 0.1), frozenset()) == NOTHING
    second = wanting.start(NOW.later(REPEAT * 1.5), frozenset())
    assert second.vote is not None
    assert second.vote[1].promise > first.vote[1].promise


def test_only_the_lowest_reachable_peer_id_proposes_until_it_times_out() -> None:
    lowest, second = election(Consensus(3)), Election(config(me=B), Random(1), None, True)
    assert lowest.start(NOW, {B, C}).vote is not None
    assert second.asked(NOW, {A, C}) == NOTHING
    later = NOW.later(REPEAT * 1.5)
    assert second.asked(later, {A, C}).vote is not None
    another = Election(config(me=B), Random(1), None, True)
    assert another.start(NOW, {A, C}) == Step(ask=True)
    assert another.start(later, {A, C}).vote is not None


def test_an_observer_forwards_votes_but_never_votes() -> None:
    observer = election(Observer())
    assert observer.votes is None
    assert observer.start(NOW, frozenset()).ask
    ballot = Proposal(1, NodeId(B, 1))
    assert observer.merge({NodeId(B, 1): Vote(promise=ballot)}, NOW, {B, C}) == NOTHING
    assert observer.votes == {NodeId(B, 1): Vote(promise=ballot)}
    assert observer.elector.own_vote is None


def test_an_elector_without_votes_sends_an_empty_map() -> None:
    assert election(Consensus(3)).votes == {}


def test_a_host_that_must_not_vote_acts_as_an_observer() -> None:
    assert election(Consensus(1), may_vote=False).start(NOW, frozenset()).ask


def test_old_votes_change_nothing() -> None:
    voter = election(Consensus(3))
    ballot = Proposal(1, NodeId(B, 1))
    news = {NodeId(B, 1): Vote(promise=ballot)}
    assert voter.merge(news, NOW, {B, C}).vote is not None
    assert voter.merge(news, NOW, {B, C}) == NOTHING


def test_a_host_votes_for_others_only_after_the_peers_named_at_launch() -> None:
    waiting = election(Consensus(None))
    waiting.expect_voters(1, 0, frozenset({B}))
    ballot = Proposal(1, NodeId(C, 1))
    news = {NodeId(C, 1): Vote(promise=ballot)}
    assert waiting.merge(news, NOW, {C}).vote[1].promise.proposer.name == A  # B may wait for us
    ballot = Proposal(9, NodeId(C, 1))
    news = {NodeId(C, 1): Vote(promise=ballot)}
    assert waiting.merge(news, NOW, {B, C}) == NOTHING
    assert waiting.merge({NodeId(B, 1): Vote(promise=ballot)}, NOW, {B, C}).vote[1].promise == ballot


def test_the_wait_for_the_peers_named_at_launch_is_limited() -> None:
    waiting = election(Consensus(None))
    waiting.expect_voters(1, 0, frozenset())
    ballot = Proposal(1, NodeId(C, 1))
    assert waiting.merge({NodeId(C, 1): Vote(promise=ballot)}, NOW, {C}) == NOTHING
    assert waiting.start(NOW.later(ALL_VOTES_TIMEOUT), {C}).vote[1].promise == ballot
