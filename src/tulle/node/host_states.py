"""Derives one state for each remote host, such as up, without a daemon, or failed. Failover follows these
states, and each transition is logged with its reason.

Each update computes all states from the current ``Evidence``, so a missed event cannot leave a state wrong.
``HostStates._rules`` defines the states. Echoes distinguish a stopped daemon from a failed host.
``datapath.watch`` sends the echoes, and so determines how long a failover takes.
"""

from collections.abc import Callable, Set
from enum import StrEnum

import msgspec

from tulle.events import Log
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS


class HostState(StrEnum):
    CONNECTING = "connecting"
    UP = "up"
    SUSPECT = "suspect"
    NO_DAEMON = "no daemon"
    HUNG = "hung"
    FAILED = "failed"
    LEFT = "left"

    @property
    def is_reachable(self) -> bool:
        """Whether a host keeps its DNS names, published ports and gateways."""
        return self in (HostState.UP, HostState.SUSPECT, HostState.NO_DAEMON, HostState.HUNG)


class Evidence(msgspec.Struct, frozen=True):
    """What the mesh and the failure detector currently know, as sets of remote hosts."""

    known: Set[PeerName] = frozenset()  # the hosts whose state is kept
    removed: Set[PeerName] = frozenset()  # they are no longer members
    connected: Set[PeerName] = frozenset()  # gossip reaches them
    routed: Set[PeerName] = frozenset()  # the topology has a route for frames to them
    probed: Set[PeerName] = frozenset()  # they get echoes, because that route is missing or stale
    # A probed host is in neither of the next two sets while the result of its echoes is not known yet.
    answered: Set[PeerName] = frozenset()  # their kernels have replied to echoes
    silent: Set[PeerName] = frozenset()  # their kernels have stopped replying, or never did
    hung: Set[PeerName] = frozenset()  # their daemons accept connections, but send nothing


class HostStates:
    """Keeps the current state of each remote host in ``states``.

    ``label`` returns a host's name for the log. ``failed``: the hosts that had failed when the previous
    daemon stopped.
    """

    def __init__(self, label: Callable[[PeerName], str], failed: Set[PeerName] = frozenset()) -> None:
        self._label = label
        self._labels: dict[PeerName, str] = {}
        """Each host's name for the log, kept because the topology forgets the names of lost hosts."""
        self._failed_earlier: dict[PeerName, None] = dict.fromkeys(failed)
        """The failed hosts that have not returned, as an ordered set, oldest first. After a long outage,
        nothing else remembers that they have failed.
        """
        self._evidence = Evidence()
        self.states: dict[PeerName, HostState] = {}
        self.reachable: frozenset[PeerName] = frozenset()
        self.failed: frozenset[PeerName] = frozenset()  # all hosts in ``states`` that are not ``reachable``

    def update(self, evidence: Evidence) -> list[Log]:
        """Compute all states again. Returns a log line for each transition, except for hosts that join.

        A host that is no longer ``known`` can get a last transition, and is then dropped from ``states``.
        """
        if evidence == self._evidence:
            return []
        self._evidence = evidence
        states: dict[PeerName, HostState] = {}
        transitions = []
        for hosts, state, reason in self._rules(evidence):
            for host in sorted(hosts - states.keys()):  # those to which no earlier rule has applied
                states[host] = state
                before = self.states.get(host)
                if before is state:
                    continue
                if host in evidence.connected or before is None:  # otherwise keep the name: see ``_labels``
                    self._labels[host] = self._label(host)
                transitions += self._record_transition(host, before, state, reason)
        self.states = {host: state for host, state in states.items() if host in evidence.known}
        self._labels = {host: self._labels[host] for host in self.states}
        self.reachable = frozenset(host for host, state in self.states.items() if state.is_reachable)
        self.failed = frozenset(self.states.keys() - self.reachable)
        return transitions

    def _record_transition(
        self, host: PeerName, before: HostState | None, state: HostState, reason: str
    ) -> list[Log]:
        """Update ``_failed_earlier``, and return the transition's log line. A joining host gets no line."""
        if host in self._failed_earlier:  # it may have been dropped from ``states``, but it is not joining
            before = HostState.FAILED
        is_joining = before in (None, HostState.CONNECTING) or state is HostState.CONNECTING
        if is_joining or before is state:
            return []
        self._failed_earlier.pop(host, None)
        if state is HostState.FAILED:
            self._failed_earlier[host] = None
        if len(self._failed_earlier) > MAX_PEERS:
            del self._failed_earlier[next(iter(self._failed_earlier))]
        return [Log("info", f"host {self._labels[host]}: {before} -> {state}: {reason}")]

    def _rules(self, evidence: Evidence) -> list[tuple[Set[PeerName], HostState, str]]:
        """Each rule is (hosts, their state, the reason for the log). A host's first rule applies.

        So a rule's set means "and none of the above". For example, the last rule gets only the hosts that
        were reachable at the previous update, and are no longer ``known``.
        """
        once_reached = {host for host, state in self.states.items() if state is not HostState.CONNECTING}
        kernel_only = evidence.answered - evidence.connected
        # A host that has failed does not become SUSPECT, and so reachable, only because it gets echoes again.
        still_failed = (evidence.probed - evidence.answered - evidence.routed) & self._failed_earlier.keys()
        return [
            (evidence.removed & (evidence.known | once_reached), HostState.LEFT, "it is no longer a member"),
            (evidence.silent, HostState.FAILED, "it has no working route, and replies to no echoes"),
            (still_failed, HostState.FAILED, "others report it, but it has not replied since it failed"),
            (kernel_only & evidence.hung, HostState.HUNG, "its kernel replies, but its daemon hangs"),
            (kernel_only, HostState.NO_DAEMON, "its kernel replies, but its daemon is unreachable"),
            (evidence.probed, HostState.SUSPECT, "its route is missing or stale, so it gets echoes"),
            (evidence.routed, HostState.UP, "frames reach it"),
            (evidence.known - once_reached, HostState.CONNECTING, "frames have not reached it yet"),
            (evidence.known, HostState.FAILED, "no route to it is left"),
            (self.reachable, HostState.LEFT, "it has left, or no connection to it is expected"),
        ]
