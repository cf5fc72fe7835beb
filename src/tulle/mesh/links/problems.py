"""Remembers why hosts cannot connect to each other, such as a duplicate peer ID, so that ``tulle status`` can
tell the operator.

In messages, "name" is the peer ID.
"""

from enum import Enum, auto
from typing import NamedTuple

from tulle import remedies
from tulle.mesh.peername import PeerName, format_name

MEMORY_SECONDS = 600.0
"""How long a problem is kept. A refused host retries within this time, which exceeds the longest
``Backoff``."""

RESTART_SECONDS = 30.0
"""After a restart, other peers may still send descriptions from our previous run for this long."""

MAX_REMEMBERED = 32
"""The limit for each kind of problem."""

MIN_REFUSALS = 3
"""Refusals before a Weave Net peer is reported. A real Weave Net router retries after some seconds, and a
port scanner does not."""

RENAME = (
    f"if one machine is a copy of the other, leave the original alone; on the copy, {remedies.REJOIN}."
    " If neither is, start one of them with another --name"
)

_UNKNOWN_HOST = "another host has our name"


class ProblemKind(Enum):
    """What a problem is about.

    - ``NAMES``: two hosts have one peer ID.
    - ``TERMS``: a required setting differs, or the peer is too old.
    - ``UNAUTHENTICATED``: a machine cannot join, for example because it has another password. Any host can
      cause such problems, so their number is limited separately.
    - ``WEAVE_NET``: such a machine is a Weave Net peer, and has been refused ``MIN_REFUSALS`` times.
    """

    NAMES = auto()
    TERMS = auto()
    UNAUTHENTICATED = auto()
    WEAVE_NET = auto()


class _Sighting(NamedTuple):
    """The last occurrence of a problem, with the arguments of ``note``. ``times`` counts its occurrences."""

    mono: float
    hosts: tuple[str, ...] = ()
    shared_id: PeerName | None = None
    times: int = 0


class Problems:
    """Keeps each problem for some minutes after it was last seen, or until a handshake shows that it is
    solved."""

    def __init__(self, me: PeerName) -> None:
        self._me = me
        self._seen: dict[tuple[ProblemKind, str], _Sighting] = {}
        self._foreign_since: float | None = None  # the time of the first ``foreign_description``

    def note(
        self, about: ProblemKind, text: str, mono: float, *hosts: str, shared_id: PeerName | None = None
    ) -> bool:
        """Record a problem. True if it was not known.

        ``hosts`` are the hosts that it concerns, and ``shared_id`` is the duplicate peer ID, if that is the
        problem. The problem ends when one of these hosts passes a handshake (``accepted``) with a peer ID
        other than ``shared_id``.
        """
        long_ago = _Sighting(mono=-MEMORY_SECONDS)  # makes an unknown problem look like an expired problem
        last = self._seen.pop((about, text), long_ago)  # removed and added, to keep the oldest problem first
        is_new = mono - last.mono >= MEMORY_SECONDS
        self._seen[about, text] = _Sighting(mono, hosts, shared_id, times=1 if is_new else last.times + 1)
        same_kind = [key for key in self._seen if key[0] is about]
        for key in same_kind[:-MAX_REMEMBERED]:
            del self._seen[key]
        return is_new

    def accepted(self, host: str, peer: PeerName) -> None:
        """This host has passed the checks of a handshake as ``peer``: forget the problems that this
        solves. They are those that concern the host, unless it still has the duplicate peer ID."""
        self._seen = {
            key: last for key, last in self._seen.items() if host not in last.hosts or peer == last.shared_id
        }

    def foreign_description(self, mono: float) -> None:
        """Gossip has brought a description of this host that we did not send.

        At first it may come from our previous run. If such descriptions still arrive ``RESTART_SECONDS``
        after the first one, another host has our peer ID.
        """
        if self._foreign_since is None:
            self._foreign_since = mono
        if mono - self._foreign_since > RESTART_SECONDS:
            text = f"{_UNKNOWN_HOST}, {format_name(self._me)}: {RENAME}"
            self.note(ProblemKind.NAMES, text, mono)

    def current(self, about: ProblemKind, mono: float) -> list[str]:
        """The recent problems of this kind, oldest first.

        The general message about another host with our peer ID is left out if a more specific message is
        known.
        """
        min_times = MIN_REFUSALS if about is ProblemKind.WEAVE_NET else 1
        texts = [
            text
            for (kind, text), last in self._seen.items()
            if kind is about and mono - last.mono < MEMORY_SECONDS and last.times >= min_times
        ]
        specific = [text for text in texts if not text.startswith(_UNKNOWN_HOST)]
        return specific or texts
