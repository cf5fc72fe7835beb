"""The IPAM bootstrap by consensus: elects the peers among which the first ring divides the address range.

The consensus is Paxos (``paxos``). An *observer* does not vote, and only asks other peers for the ring.

The bootstrap starts when a host has reached one of its configured peers, or needs an address before that.
Proposals are repeated until there is a ring, because gossip may be lost and proposals may compete. With the
first ring the election ends for good.

Without ``consensus=N``, a peer counts only its own vote and the votes of its *named* peers: the peers whose
addresses it was given at launch. Each peer may have been given a different list. For example, h1 is launched
without addresses, and creates the ring alone. h2 and h3 are launched with the address of h1, cannot know
that, and must not create a second ring. So at first a peer needs the votes of all its named peers, both for
its own proposal and before it votes for a peer outside its list. Every quorum then includes the peer that was
launched first. A named peer may be gone for good, so after ``ALL_VOTES_TIMEOUT`` a majority is enough.

To avoid competing proposals, only the reachable peer with the lowest peer ID proposes, and the other peers
ask it for a ring. That peer may be an observer, so the number of peers that may propose doubles with each
attempt.

Our vote is stored with our uid before it is sent, so a restarted daemon continues as the same Paxos acceptor.
No vote counts twice, and no promise is forgotten as long as the disk works.

``Election`` expresses these rules in three fields of its ``elector``:

    Situation                     voters                   waits_for_voters   quorum
    ``consensus=N``               ``ALL_PEERS``            (no effect)        a majority of N
    at first                      the named peers found    True               all named peers and us
    after ``ALL_VOTES_TIMEOUT``   the named peers found    False              a majority of those
    named peers are observers     ``ALL_PEERS``            (no effect)        as large as that majority

The allocator calls ``start`` repeatedly while it needs a ring, ``asked`` when another peer needs one, and
``merge`` for received votes. Each returns the ``Step`` to carry out.
"""

from collections.abc import Mapping, Set
from random import Random

import msgspec

from tulle.instant import Instant
from tulle.ipam.config import Consensus, IpamConfig, Observer
from tulle.ipam.paxos import ALL_PEERS, Elector, NodeId, Vote
from tulle.mesh.peername import PeerName

REPEAT = 5.0
"""Seconds until an unanswered proposal or request is repeated (plus a random 0 to 50 %)."""

MAX_SILENCE = 2
"""Unanswered proposals after which the named peers are suspected to be observers (``_replace_observers``)."""

ALL_VOTES_TIMEOUT = 30.0
"""Seconds, from the first message or request, during which all peers named at launch must vote. Busy hosts
may take longer to connect than other hosts take to vote."""


class Step(msgspec.Struct, frozen=True):
    """What to do after an event.

    ``vote``: our acceptor's state changed; store and send it. ``ask``: ask others for a ring.
    ``chosen``: the election is over, and these peers own the first ring.
    """

    vote: tuple[NodeId, Vote] | None = None
    ask: bool = False
    chosen: tuple[PeerName, ...] | None = None


NOTHING = Step()


def _majority_of(peers: int) -> int:
    return peers // 2 + 1


class Election:
    """Decides when this peer proposes or asks for a ring, and whose votes count."""

    def __init__(
        self, config: IpamConfig, rng: Random, vote: tuple[NodeId, Vote] | None, may_vote: bool
    ) -> None:
        """``vote``: the stored state of our acceptor. With ``may_vote`` False this peer is an observer."""
        node, own_vote = vote if vote is not None else (NodeId(config.peer, config.uid), None)
        # The N of ``consensus=N``. Without it, the quorum is 1 until ``expect_voters`` is called.
        size = config.bootstrap.quorum_of if isinstance(config.bootstrap, Consensus) else None
        self.can_vote = may_vote and not isinstance(config.bootstrap, Observer)
        self.elector = Elector(node, quorum=_majority_of(size or 1), own=own_vote)
        self.elector.voters = frozenset() if size is None else ALL_PEERS
        self.started = False  # whether this peer has needed a ring, proposed one, or withheld a vote
        self._rng = rng
        # When to propose:
        self._next_attempt = 0.0
        self._attempts = 0  # each doubles the number of peers that may propose
        self._unanswered_proposals = 0
        """Proposals since we last learned of another voter."""
        # Whose votes are needed:
        self._majority = self.elector.quorum  # the quorum after ``ALL_VOTES_TIMEOUT``
        self._named_count = self._unresponsive_count = 0  # of the addresses named at launch
        self._all_votes_deadline: float | None = None  # until then, ``elector.waits_for_voters`` is set
        self._observers: set[PeerName] = set()
        """The peers that have sent a state with neither a ring nor votes. A peer that has sent nothing is not
        included, because it may have a ring.
        """
        self._has_withheld = False
        """Whether we have withheld a vote before. Only the first time may cause a proposal of our own."""

    def expect_voters(self, named: int, own: int, found: frozenset[PeerName], missing: int = 0) -> bool:
        """Set the named peers. Returns True if a waiting proposal should be repeated immediately.

        ``named``: how many hosts were named at launch; a lower number in a later call is ignored. ``own``:
        how many of them are this host itself. ``found``: the peers that have responded. ``missing``: how many
        hosts have not responded yet.
        """
        if self.elector.voters is ALL_PEERS:  # the named peers do not matter
            return False
        before = self.elector.quorum, self.elector.voters
        self._named_count, self._unresponsive_count = max(self._named_count, named), missing
        other_named_peers = self._named_count - own
        self._majority = _majority_of(other_named_peers + 1)  # with this peer
        self.elector.voters = found | self.elector.voters
        self._update_quorum()
        if (self.elector.quorum, self.elector.voters) == before:
            return False
        # Other votes are needed now, so the attempts start over.
        self._next_attempt, self._attempts, self._unanswered_proposals = 0.0, 0, 0
        return self.started

    def _update_quorum(self) -> None:
        """Require all named peers at first, and later a majority."""
        elector = self.elector
        elector.quorum = self._majority
        if elector.voters is not ALL_PEERS and elector.waits_for_voters:
            all_named_and_us = len(elector.voters) + self._unresponsive_count + 1
            elector.quorum = max(self._majority, all_named_and_us)

    def _end_wait_if_due(self, now: Instant) -> bool:
        """After ``ALL_VOTES_TIMEOUT``, lower the quorum from all named peers to a majority.

        The timeout starts with the first call. Returns True only from the call that ends the wait.
        """
        if self._all_votes_deadline is None:
            self._all_votes_deadline = now.mono + ALL_VOTES_TIMEOUT
        if not self.elector.waits_for_voters or now.mono < self._all_votes_deadline:
            return False
        self.elector.waits_for_voters = False
        self._next_attempt = 0.0
        self._update_quorum()
        return True

    def heard(self, peer: PeerName, votes: Mapping[NodeId, Vote] | None) -> None:
        """Record whether a peer without a ring is an observer, given the ``votes`` in its message.

        ``votes`` is None if the peer does not vote, or only asks for a ring.
        """
        if votes is None:
            self._observers.add(peer)
        elif any(node.name == peer for node in votes):
            self._observers.discard(peer)

    @property
    def votes(self) -> Mapping[NodeId, Vote] | None:
        """What to send to others: all known votes; None from an observer that knows none."""
        return dict(self.elector.votes) if self.can_vote or self.elector.votes else None

    def start(self, now: Instant, reachable: Set[PeerName]) -> Step:
        """A ring is needed here: propose, or request a ring, unless that was done a moment ago."""
        self.started = True
        wait_has_ended = self._end_wait_if_due(now)
        if wait_has_ended:  # a vote that we have withheld may be allowed now
            step = self._vote(reachable)
            if step != NOTHING:
                return step
        attempt = self._attempt(now, reachable)
        return Step(ask=True) if attempt is None else attempt

    def asked(self, now: Instant, reachable: Set[PeerName]) -> Step:
        """Another peer needs a ring: propose if it is our turn."""
        self._end_wait_if_due(now)
        attempt = self._attempt(now, reachable)
        return NOTHING if attempt is None else attempt

    def _attempt(self, now: Instant, reachable: Set[PeerName]) -> Step | None:
        """Propose if it is time to, and our turn.

        Returns the proposal, ``NOTHING`` if the last attempt was too recent, or None if it is time but other
        peers have to propose.
        """
        if now.mono < self._next_attempt:
            return NOTHING
        self._next_attempt = now.mono + REPEAT * (1 + self._rng.random() / 2)
        if self._unanswered_proposals >= MAX_SILENCE:
            self._replace_observers(reachable)
        # The peers with the lowest IDs: one at first, and twice as many with each attempt.
        proposers = sorted({*reachable, self.elector.me.name})[: 2**self._attempts]
        self._attempts += 1
        if not self._can_succeed or self.elector.me.name not in proposers:
            return None
        return self._propose()

    def _propose(self) -> Step:
        self.started = True
        self._unanswered_proposals += 1
        self.elector.propose()
        self.elector.vote()
        return Step(vote=self._own_vote(), chosen=self.elector.consensus())

    @property
    def _can_succeed(self) -> bool:
        """Whether we have found enough voters for a quorum. If not, a peer with other voters may succeed."""
        voters = self.elector.voters
        return self.can_vote and (voters is ALL_PEERS or len(voters) + 1 >= self.elector.quorum)

    def _replace_observers(self, reachable: Set[PeerName]) -> None:
        """Accept the votes of all peers from now on, if the named peers appear to be observers.

        That is assumed if enough of them are reachable to form a quorum with us, and yet they do not vote.
        """
        voters = self.elector.voters
        if voters is ALL_PEERS:
            return
        # During the wait for all votes, only known observers count as silent; afterwards, all named peers.
        silent = (voters & self._observers) if self.elector.waits_for_voters else voters
        if len(silent & reachable) + 1 >= self.elector.quorum:
            self.elector.voters = ALL_PEERS
            self._update_quorum()

    def merge(self, votes: Mapping[NodeId, Vote], now: Instant, reachable: Set[PeerName]) -> Step:
        """Merge the votes that a peer has sent, and update our own vote."""
        wait_has_ended = self._end_wait_if_due(now)
        has_new_votes = self.elector.update(votes)
        return self._vote(reachable) if has_new_votes or wait_has_ended else NOTHING

    def _vote(self, reachable: Set[PeerName]) -> Step:
        """Update our vote as far as Paxos allows.

        We withhold our vote from a proposer that is not a named peer, until our named peers have voted for
        it. But they may be waiting for us in the same way. To break that deadlock, we propose if we have the
        lowest peer ID among the reachable named peers and us.
        """
        if not self.can_vote:
            return NOTHING
        own_vote_changed = self.elector.vote()
        if own_vote_changed:
            return Step(vote=self._own_vote(), chosen=self.elector.consensus())
        if self.elector.withholds and not self._has_withheld:
            self._has_withheld = self.started = True
            voters = self.elector.voters
            reachable_voters = frozenset() if voters is ALL_PEERS else reachable & voters
            if self._can_succeed and self.elector.me.name == min({self.elector.me.name, *reachable_voters}):
                return self._propose()
        return Step(chosen=self.elector.consensus())

    def _own_vote(self) -> tuple[NodeId, Vote] | None:
        own = self.elector.own_vote
        return None if own is None else (self.elector.me, own)
