"""Notices that this host has too little CPU time for its daemon."""

from collections import deque

DELAY_THRESHOLD = 0.5
"""Seconds that the daemon must wait for the CPU to count as delayed."""
OFTEN, WITHIN = 3, 60.0
"""This many delays within this many seconds are an overload. A single delay can be a pause of the whole
machine.
"""


class Overload:
    """The last long delays. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._delays: deque[tuple[float, float]] = deque(maxlen=OFTEN)

    def waited(self, delay: float, now: float) -> None:
        """The daemon ran ``delay`` seconds later than planned."""
        if delay > DELAY_THRESHOLD:
            self._delays.append((now, delay))

    def problem(self, now: float) -> str:
        """What ``status`` says; "" if this host is not overloaded."""
        recent = [delay for at, delay in self._delays if at > now - WITHIN]
        if len(recent) < OFTEN:
            return ""
        return (
            f"this host is overloaded: the daemon waits up to {max(recent):.1f} s for a CPU, so connections"
            " and DNS answers are slow or get lost; move containers to another host, or limit their CPU"
            " time"
        )
