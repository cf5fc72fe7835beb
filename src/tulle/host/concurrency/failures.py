"""The list of background work that has failed where no caller gets the error. Each failure is logged, and
stays in ``tulle status`` until the work succeeds.

Like the log, the list belongs to the process, and threads may write to it. Code that reconciles desired and
actual state does not need the list: it returns its current problems to ``status`` directly.
"""

import logging
from collections.abc import Callable, Hashable, Sequence

from tulle.problems import Code, Problem, limited

log = logging.getLogger(__name__)

_MAX_SHOWN = 5
_failures: dict[tuple[str, Hashable], tuple[Problem, str]] = {}
"""The problem and its cause, by container and work."""


def report(work: Hashable, code: Code, effect: str, cause: object, remedy: str = "", *, of: str = "") -> None:
    """Record that ``work``, any key that identifies the job, has failed. ``status`` shows "effect: cause".

    ``of``: the ID or host-side veth of the container that it was for.
    """
    problem = Problem(code, f"{effect}: {cause}", remedy)
    if _failures.get((of, work)) != (problem, str(cause)):
        log.warning("%s", problem)
    _failures[of, work] = problem, str(cause)


def resolved(work: Hashable, *, of: str = "") -> None:
    """``work`` has succeeded, or is no longer needed."""
    _failures.pop((of, work), None)


def forget(container: str) -> None:
    """The container with this ID or host-side veth was disconnected."""
    for key in list(_failures):
        if container and key[0] == container:
            _failures.pop(key, None)


def clear() -> None:
    """Forget all failures, when a daemon starts."""
    _failures.clear()


def problems(
    known: Sequence[Problem] = (), exists: Callable[[str], bool] = lambda container: True
) -> list[Problem]:
    """The current failures, except those whose cause is in a ``known`` problem.

    ``exists``: whether a container is still connected; work for it may fail after ``forget``.
    """
    new = (
        problem
        for (container, _), (problem, cause) in _failures.copy().items()
        if (not container or exists(container)) and not any(cause in other.facts for other in known)
    )
    return limited(new, _MAX_SHOWN, "operations have failed", "`tulle logs` lists all")
