"""Detects peers whose end-to-end encrypted frames arrive over a relay but never decrypt, so that the sleeve
can renew its key and report them.
"""

from typing import NamedTuple

from tulle.mesh.peername import PeerName

REPAIR_AFTER, REPORT_AFTER = 10.0, 30.0
"""Seconds of failures without a success after which this host renews its key, and after which it reports the
peer. Shorter failures are normal while the new key of a restarted daemon spreads.
"""
FORGET_AFTER = 120.0  # seconds after a peer's last failure
_MIN_FAILURES = 5  # fewer are ignored, however far apart they are


class _Streak(NamedTuple):
    first: float  # the times of the first and the latest failure
    last: float
    failures: int


class DecryptionFailures:
    """The failures of each peer since its last success. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._streaks: dict[PeerName, _Streak] = {}

    def failed(self, peer: PeerName, now: float) -> None:
        streak = self._streaks.get(peer) or _Streak(now, now, 0)
        self._streaks[peer] = _Streak(streak.first, now, streak.failures + 1)

    def succeeded(self, peer: PeerName) -> None:
        self._streaks.pop(peer, None)

    def lasting(self, seconds: float, now: float) -> list[PeerName]:
        """The peers whose failures have lasted for at least ``seconds``.

        Call it regularly: it also forgets the peers that no longer send.
        """
        self._streaks = {
            peer: streak for peer, streak in self._streaks.items() if now < streak.last + FORGET_AFTER
        }
        return [
            peer
            for peer, streak in self._streaks.items()
            if streak.failures >= _MIN_FAILURES and streak.last - streak.first >= seconds
        ]
