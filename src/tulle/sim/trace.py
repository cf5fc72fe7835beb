"""The log of a simulated run, which a failure report prints."""

from dataclasses import dataclass

from tulle.sim.clock import Clock


@dataclass(frozen=True, slots=True)
class Line:
    """One log line. ``at``: its virtual time. ``host``: the host's number; None for the whole cluster."""

    at: float
    host: int | None
    text: str

    def __str__(self) -> str:
        who = f"h{self.host}" if self.host is not None else "--"
        return f"{self.at:10.3f} s  {who:>5}  {self.text}"


class EventLog:
    """Log lines in order of time. They are discarded unless the log is ``enabled``."""

    def __init__(self, clock: Clock, enabled: bool) -> None:
        self._clock, self._enabled = clock, enabled
        self.lines: list[Line] = []

    def add(self, host: int | None, text: str) -> None:
        if self._enabled:
            self.lines.append(Line(self._clock.mono, host, text))
