"""Paxos: agrees once on the peers among which the address range is first divided.

Each acceptor has a *vote*: the highest proposal that it has promised to respect, and the proposal that it
accepted last. A vote only grows, so nodes simply gossip all votes that they know, and merge them. The value
to agree on is a list of peers. It is chosen when a quorum has accepted it from the same original proposal
(``Vote.origin``).

An acceptor is identified by a peer ID and a uid, because a node that has lost its promises must not be
mistaken for the acceptor that made them. A node that has kept its promises on disk (see ``own_vote``)
continues under its old uid. Quorums count peer IDs, so an acceptor and its successor on the same host are
never two votes.

Each node may count the votes of a different set of peers, its ``voters``. Two quorums could then have no node
in common, and choose different values. To prevent that, a node *follows* (promises or accepts) a proposer
outside its voters only after a quorum of its voters has done so. If each node's voters were launched before
it, every quorum then includes the node that was launched first.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, NamedTuple

from tulle.mesh.peername import UNKNOWN_PEER, PeerName

MAX_ROUND = 0xFFFF_FFFF

MAX_ELECTORS = 4096
"""Maximum number of acceptors whose votes are stored and sent. Peers reject messages with more."""


class NodeId(NamedTuple):
    """An acceptor: a peer and the uid that it had when it first took part."""

    name: PeerName
    uid: int


NOBODY = NodeId(UNKNOWN_PEER, 0)


class Proposal(NamedTuple):
    """A proposal's number, also called a ballot. The greater one wins; round 0 means no proposal."""

    round: int
    proposer: NodeId


NO_PROPOSAL = Proposal(0, NOBODY)


@dataclass(frozen=True, slots=True)
class Vote:
    """What one acceptor is known to have promised and accepted.

    ``origin`` is the proposal that first had ``value``. A later proposal that adopts the value keeps its
    origin.
    """

    promise: Proposal = NO_PROPOSAL
    accepted: Proposal = NO_PROPOSAL
    value: tuple[PeerName, ...] = ()
    origin: Proposal = NO_PROPOSAL

    def merged(self, other: Vote) -> Vote:
        """Merge two states of the same acceptor: the later promise and the later accepted value."""
        latest = other if other.accepted > self.accepted else self
        return replace(latest, promise=max(self.promise, other.promise))


NO_VOTE = Vote()


class AllPeers(Enum):
    """In place of a set of voters: every peer's vote is valid. An empty set means only our own vote."""

    ALL_PEERS = auto()


ALL_PEERS: Final = AllPeers.ALL_PEERS


class Elector:
    """One node's Paxos proposer, acceptor and learner, driven by the votes that the nodes gossip."""

    def __init__(self, me: NodeId, quorum: int, own: Vote | None = None) -> None:
        """``own`` is this acceptor's vote from before a restart."""
        self.me = me
        self.quorum = quorum
        self.voters: frozenset[PeerName] | AllPeers = ALL_PEERS
        """The peers whose votes are valid besides our own."""
        self.waits_for_voters = True
        """Whether we wait for our voters before we follow a proposer that is not among them. ``election``
        clears this after a timeout, because a voter may be gone for good."""
        self.votes: dict[NodeId, Vote] = {} if own is None else {me: own}

    @property
    def own_vote(self) -> Vote | None:
        """Our vote, which must be on disk before it is sent; None before the first."""
        return self.votes.get(self.me)

    @property
    def peers(self) -> frozenset[PeerName]:
        """All peers that have voted, even if they are not our voters."""
        return frozenset(node.name for node in self.votes)

    @property
    def present(self) -> int:
        """How many of the peers whose votes count are in the election, including this peer."""
        return len(self._counted([self.me, *self.votes]))

    def propose(self) -> None:
        """Start a ballot above all known ballots. ``vote`` then continues it."""
        last = max((vote.promise.round for vote in self.votes.values()), default=0)
        ballot = Proposal(min(last + 1, MAX_ROUND), self.me)
        self._set_own(replace(self.votes.get(self.me, NO_VOTE), promise=ballot))

    def update(self, votes: Mapping[NodeId, Vote]) -> bool:
        """Merge the votes of others. True if any of them were new."""
        changed = False
        for node, theirs in votes.items():
            mine = self.votes.get(node)
            # Ignore new acceptors beyond the limit, and keep room for our own vote.
            room_for_own = 0 if self.me in self.votes else 1
            if mine is None and len(self.votes) + room_for_own >= MAX_ELECTORS:
                continue
            joined = theirs if mine is None else mine.merged(theirs)
            changed = changed or joined != mine
            self.votes[node] = joined
        return changed

    def vote(self) -> bool:
        """Promise and accept what the rules allow. True if our vote changed, which must be sent then."""
        before = self.votes.get(self.me, NO_VOTE)
        # As an acceptor, promise the highest ballot that we may follow.
        ballots = {vote.promise for vote in self.votes.values()}
        promise = max([before.promise, *filter(self._may_promise, ballots)])
        followers = {node: vote for node, vote in self.votes.items() if vote.promise == promise}
        self._set_own(replace(before, promise=promise))
        # As the proposer, choose the value once a quorum has promised.
        if promise.proposer == self.me and promise.round and self._is_quorum(followers):
            self._accept_own(promise, followers)
        # As an acceptor, copy the proposer's value from any vote that has it.
        self._accept_same(promise)
        return self.votes[self.me] != before

    @property
    def withholds(self) -> bool:
        """Whether there is a higher proposal than our promise, which we may not follow yet."""
        mine = self.votes.get(self.me, NO_VOTE).promise
        return any(vote.promise > mine for vote in self.votes.values())

    def consensus(self) -> tuple[PeerName, ...] | None:
        """The chosen peers, sorted; None while there is no choice."""
        if self.voters is not ALL_PEERS:
            return self._own_consensus()
        # Group the accepted values by their origin. If several origins have a quorum, take the lowest.
        acceptors: dict[Proposal, set[NodeId]] = {}
        values: dict[Proposal, tuple[PeerName, ...]] = {}
        for node, vote in self.votes.items():
            if vote.accepted.round:
                acceptors.setdefault(vote.origin, set()).add(node)
                values[vote.origin] = vote.value
        chosen = sorted(origin for origin, nodes in acceptors.items() if self._is_quorum(nodes))
        return tuple(sorted(set(values[chosen[0]]))) if chosen else None

    def _own_consensus(self) -> tuple[PeerName, ...] | None:
        """``consensus`` for a node with a list of voters.

        Only the proposer decides, because only it knows whose votes it needs.
        """
        own = self.votes.get(self.me, NO_VOTE)
        needs_no_other_vote = self.quorum <= 1
        may_decide = own.accepted.proposer == self.me or needs_no_other_vote
        if not own.accepted.round or not may_decide:
            return None
        return tuple(sorted(set(own.value))) if self._is_quorum(self._acceptors(own.accepted)) else None

    def _acceptors(self, ballot: Proposal) -> list[NodeId]:
        return [node for node, vote in self.votes.items() if vote.accepted == ballot]

    def _may_promise(self, ballot: Proposal) -> bool:
        followers = [node for node, vote in self.votes.items() if vote.promise == ballot]
        return self._may_follow(ballot, followers)

    def _may_follow(self, ballot: Proposal, followers: Iterable[NodeId]) -> bool:
        """Whether we may promise or accept this ballot. ``followers`` are the nodes that have done so.

        While ``waits_for_voters`` is set, a proposer outside our voters needs a quorum of our voters first.
        """
        if self.voters is ALL_PEERS or not self.waits_for_voters:
            return True
        return ballot.proposer.name in {self.me.name, *self.voters} or self._is_quorum([self.me, *followers])

    def _is_quorum(self, nodes: Iterable[NodeId]) -> bool:
        return len(self._counted(nodes)) >= self.quorum

    def _counted(self, nodes: Iterable[NodeId]) -> set[PeerName]:
        """The peer IDs of those nodes whose votes we count."""
        names = {node.name for node in nodes}
        return names if self.voters is ALL_PEERS else names & {*self.voters, self.me.name}

    def _accept_own(self, promise: Proposal, followers: Mapping[NodeId, Vote]) -> None:
        """Phase one is complete: accept what the followers accepted last, or propose all known peers."""
        last = max(followers.values(), key=lambda vote: vote.accepted)
        if last.accepted.round:  # that value may be chosen already, so it must not change
            self._set_own(Vote(promise, accepted=promise, value=last.value, origin=last.origin))
        else:
            self._set_own(Vote(promise, accepted=promise, value=tuple(sorted(self.peers)), origin=promise))

    def _accept_same(self, promise: Proposal) -> None:
        """Phase two: accept the value that another node has accepted for the ballot that we promised."""
        if not promise.round or not self._may_follow(promise, self._acceptors(promise)):
            return
        for vote in self.votes.values():
            if vote.accepted == promise:
                self._set_own(Vote(promise, accepted=promise, value=vote.value, origin=vote.origin))
                return

    def _set_own(self, vote: Vote) -> None:
        self.votes[self.me] = vote
