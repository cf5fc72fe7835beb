"""Runs the checks of a Docker service: one for each subject, as long as that subject has work left."""

from tulle.host.concurrency import rechecks
from tulle.runtimes.docker.client import EngineUnreachable

INTERVAL = 60.0
"""Seconds between checks for changes that no event reports."""


class Rechecks(rechecks.Rechecks):
    """``what`` names the checks in the log. ``EngineWatcher`` reports an unreachable engine, and the
    checks themselves the ``reported`` errors."""

    def __init__(self, what: str, reported: tuple[type[Exception], ...] = ()) -> None:
        super().__init__(what, (EngineUnreachable, *reported))
