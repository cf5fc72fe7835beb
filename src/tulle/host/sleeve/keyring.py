"""The candidate keys with which the sleeve tries to decrypt one sender's data.

A header does not say which secret was used, so the receiver tries them in turn. There are several only around
a key renewal, and at the start of a session through a relay.
"""

import math
from collections.abc import Iterable

from tulle.host.sleeve.ciphers import GRACE, ReceivingKeys


class Keyring:
    """Orders a sender's possible keys by likelihood: ``current``, which the sender is known to use, then the
    candidates to which it may change, and then the previous keys, for late datagrams.
    """

    def __init__(self, current: ReceivingKeys | None = None) -> None:
        self.current = current
        self._previous: ReceivingKeys | None = None
        self._previous_until = -math.inf
        self.set_candidates(())

    def set_candidates(self, candidates: Iterable[ReceivingKeys]) -> None:
        """Set the keys to which the sender may change."""
        self.usable = [keys for keys in (self.current, *candidates, self._previous) if keys is not None]
        """All keys, the most likely first."""

    def confirm(self, keys: ReceivingKeys, now: float) -> None:
        """Note that these keys have decrypted a unit. If they were a candidate, they become ``current``, and
        the former keys are kept for ``GRACE`` seconds.
        """
        if keys not in (self.current, self._previous):
            self._previous, self._previous_until, self.current = self.current, now + GRACE, keys
            self.set_candidates(())

    def expire(self, now: float) -> None:
        """Forget the keys that were only kept for late datagrams."""
        if self._previous is not None and now > self._previous_until:
            self.usable.remove(self._previous)
            self._previous = None
        if self.current is not None:
            self.current.expire(now)
