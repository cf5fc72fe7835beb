"""The list of failed background work, whose errors no caller receives. Each failure is logged, and stays in
``tulle status`` until the work succeeds.

A job calls ``report`` when it fails, and ``resolved`` with the same key when it succeeds. ``status`` reads
``problems``. Like the log, the list is global in the process, and threads may write to it. Code that
reconciles desired and actual state does not need the list: it returns its current problems to ``status``
directly.
"""

import logging
from collections.abc import Callable, Hashable, Sequence

from tulle.problems import Code, Problem, limited

log = logging.getLogger(__name__)

_MAX_SHOWN = 5
_failures: dict[tuple[str, Hashable], tuple[Problem, str]] = {}
"""Each failure's problem and the text of its cause. The key is the job's container (or "") and ``work``."""


def report(work: Hashable, code: Code, effect: str, cause: object, remedy: str = "", *, of: str = "") -> None:
    """Record that a job has failed. ``work`` is any key that identifies it. ``status`` shows "effect: cause".

    ``of``: the ID or host-side veth of the container that the job was for; "" if it was not for a container.
    """
    problem = Problem(code, f"{effect}: {cause}", remedy)
    if _failures.get((of, work)) != (problem, str(cause)):
        log.warning("%s", problem)
    _failures[of, work] = problem, str(cause)


def resolved(work: Hashable, *, of: str = "") -> None:
    """``work`` has succeeded, or is no longer needed."""
    _failures.pop((of, work), None)


def forget(container: str) -> None:
    """Remove all failures of a disconnected container, given its ID or host-side veth."""
    for of, work in list(_failures):
        if container and of == container:
            _failures.pop((of, work), None)


def clear() -> None:
    """Forget all failures, when a daemon starts."""
    _failures.clear()


def problems(
    known: Sequence[Problem] = (), exists: Callable[[str], bool] = lambda container: True
) -> list[Problem]:
    """The current failures, for ``status``. A failure is left out if a ``known`` problem already has its
    cause.

    It is also left out if its container is no longer connected, which ``exists`` tells. That is needed
    because a job that was still running may report a failure after ``forget``.
    """
    new = (
        problem
        for (container, _), (problem, cause) in _failures.copy().items()
        if (not container or exists(container)) and not any(cause in other.facts for other in known)
    )
    return limited(new, _MAX_SHOWN, "operations have failed", "`tulle logs` lists all")
