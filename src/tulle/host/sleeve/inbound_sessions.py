"""Tracks the end-to-end encrypted sessions in which one peer sends to this host over a relay, and rejects
replayed datagrams. ``end_to_end`` explains sessions.

The sender picks a random session number (``session_id``), and derives the session's key from that number and
a ``Pairing``: one key pair of this host, and one of the sender. Several pairings are valid while keys are
renewed, and a datagram does not say which it uses. So a new session tries all of them as candidates, until
one decrypts.

A relay could record a session, and replay it for as long as its keys are valid. So when a session ends here,
its next datagram number is remembered until our key pair expires. If the session sends again, it is reopened
at that number.

A *unit* is what the sender has encrypted as a whole. A ``Run`` is consecutive datagrams of one unit.
"""

from collections.abc import Callable
from typing import NamedTuple

from tulle.datapath.sleeve.key_derivation import session_secret
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd, Pairing
from tulle.host.sleeve.batch import Run
from tulle.host.sleeve.buffers import Opened
from tulle.host.sleeve.ciphers import ReceivingKeys
from tulle.host.sleeve.keyring import Keyring
from tulle.host.sleeve.receiving import PathReceiver
from tulle.mesh.peername import PeerName

MAX_SESSIONS = 8
"""Limit for the open sessions of one peer. A further session ends the oldest."""

MAX_REMEMBERED = 1024
"""Limit for ended sessions. Our key pair is renewed long before it is reached, see ``is_crowded``."""


class _Ended(NamedTuple):
    """Where an ended session stopped, so that its earlier datagrams cannot be replayed."""

    pairing: Pairing
    next_number: int  # datagrams with a lower number are dropped
    key_position: tuple[bytes, float, int]  # the arguments for ``ReceivingKeys``


class _Session:
    """An open session. ``ended``: where it stopped before; None for a new session.

    ``receiver`` decrypts the units, and calls the two ``*_received`` methods (``receiving.UnitHandler``).
    """

    def __init__(self, opened: Opened, clock: Callable[[], float], ended: _Ended | None) -> None:
        self.pairing = ended.pairing if ended else None
        """The candidate that has decrypted a unit; None until one has."""
        self.candidates: dict[ReceivingKeys, Pairing] = {}
        self.keyring = Keyring(ReceivingKeys(*ended.key_position) if ended else None)
        self.receiver = PathReceiver(self.keyring, opened, clock, ended.next_number if ended else 0)
        self._frames: list[memoryview] = []

    def take(self, run: Run) -> list[memoryview]:
        self.receiver.take(run, self)
        if self.pairing is None and self.keyring.current is not None:  # a candidate has just decrypted
            self.pairing = self.candidates[self.keyring.current]
            self.candidates = {}
        frames, self._frames = self._frames, []
        return frames

    def frames_received(self, frames: list[memoryview]) -> None:
        self._frames = frames

    def message_received(self, message: bytes, *attachments: bytes) -> None:
        """Ignored: sessions have no messages."""


class InboundSessions:
    """The sessions of one peer, by session number. ``opened`` is the buffer for decrypted units."""

    def __init__(
        self, peer: PeerName, keys: EncryptEndToEnd, opened: Opened, clock: Callable[[], float]
    ) -> None:
        self._peer = peer
        self._opened = opened
        self._clock = clock
        self._secrets: dict[Pairing, bytes | None] = {}  # the valid pairings; None: an insecure key
        self._open: dict[int, _Session] = {}
        self._ended: dict[int, _Ended] = {}
        self._generations = keys.generations  # our valid key pairs, the current one first
        self.is_crowded = False
        """Whether so many sessions have used our current key pair that it should be renewed."""
        self.set_keys(keys)

    @property
    def is_empty(self) -> bool:
        return not (self._open or self._ended)

    def set_keys(self, keys: EncryptEndToEnd) -> None:
        """End the sessions whose keys are no longer valid."""
        pairings, known = keys.pairings(self._peer), self._secrets
        if pairings == list(known) and keys.generations == self._generations:
            return
        self._generations = keys.generations
        self._secrets = {
            pairing: known.get(pairing) or keys.secret(self._peer, pairing) for pairing in pairings
        }
        for session_id, session in list(self._open.items()):
            if session.pairing is None and pairings:  # nothing was decrypted yet, so try the new pairings
                self._set_candidates(session_id, session)
            elif session.pairing not in pairings:
                self._end(session_id)
        self._prune_ended()

    def take(self, run: Run) -> tuple[list[memoryview], int]:
        """Returns the frames that these datagrams complete, and the number of dropped datagrams."""
        session_id = run.path  # in a session, that header field has the session number
        session = self._open.get(session_id) or self._begin(session_id)
        if session is None:
            return [], run.number  # how many datagrams the run has: all are dropped
        dropped_before = session.receiver.dropped
        frames = session.take(run)
        return frames, session.receiver.dropped - dropped_before

    def _begin(self, session_id: int) -> _Session | None:
        """Open a new session, or continue an ended session. None if that has no valid keys any more."""
        if session_id in self._ended and self._ended[session_id].pairing not in self._secrets:
            return None
        session = _Session(self._opened, self._clock, self._ended.pop(session_id, None))
        if session.pairing is None:
            self._set_candidates(session_id, session)
        self._make_room()
        self._open[session_id] = session
        return session

    def _set_candidates(self, session_id: int, session: _Session) -> None:
        session.candidates = {
            ReceivingKeys(session_secret(secret, self._peer, session_id), self._clock()): pairing
            for pairing, secret in self._secrets.items()
            if secret is not None
        }
        session.keyring.set_candidates(session.candidates)

    def _make_room(self) -> None:
        """Forget the sessions in which nothing was decrypted, and end the oldest if there are too many."""
        self._open = {
            session_id: session for session_id, session in self._open.items() if session.pairing is not None
        }
        if len(self._open) >= MAX_SESSIONS:
            self._end(next(iter(self._open)))
            self._prune_ended()

    def _end(self, session_id: int) -> None:
        session = self._open.pop(session_id)
        if session.pairing is not None and (keys := session.keyring.current) is not None:
            self._ended[session_id] = _Ended(session.pairing, session.receiver.next, keys.position())

    def _prune_ended(self) -> None:
        """Forget the ended sessions whose key pair has expired, and the oldest beyond ``MAX_REMEMBERED``.

        This also updates ``is_crowded``.
        """
        latest = list(self._ended.items())[-MAX_REMEMBERED:]
        self._ended = {
            session_id: ended for session_id, ended in latest if ended.pairing.generation in self._generations
        }
        with_current_key_pair = sum(
            ended.pairing.generation == self._generations[0] for ended in self._ended.values()
        )
        self.is_crowded = with_current_key_pair > MAX_REMEMBERED // 4
