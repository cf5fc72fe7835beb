"""The current time as a value. Pure code reads no clock, so its callers pass it an ``Instant``."""

from typing import NamedTuple


class Instant(NamedTuple):
    """Both clocks at one moment, in seconds.

    ``mono`` is the monotonic clock, for timers and deadlines. ``wall`` is Unix time, which may jump; it is
    only for messages and for display.
    """

    mono: float
    wall: float

    def later(self, seconds: float) -> Instant:
        """This moment plus ``seconds`` on both clocks."""
        return Instant(self.mono + seconds, self.wall + seconds)
