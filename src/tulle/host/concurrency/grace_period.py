"""Tells a lasting condition from a temporary one, such as a container that only briefly
lacks an interface.
"""

import time
from collections.abc import Iterable


class GracePeriod:
    """Remembers since when each key has been in a condition without interruption.

    At each check, the caller passes all keys that are in the condition to ``expired``. If a key is missing
    from one call, its period starts again.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._since: dict[str, float] = {}

    def expired(self, keys: Iterable[str]) -> set[str]:
        """Of these keys, return those that have been in every call for at least the grace period."""
        now = time.monotonic()
        self._since = {key: self._since.get(key, now) for key in keys}
        return {key for key, since in self._since.items() if now - since >= self._seconds}
