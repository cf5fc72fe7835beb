"""Ranks containers for new connections. DNS, published ports, Traefik, the trace and the map all use this."""

from enum import StrEnum


class Readiness(StrEnum):
    """The ranks, best first. Only a service's replicas with the best rank get new connections."""

    READY = "ready"
    DRAINED = "drained"
    HOST_FAILED = "host failed"
    NOT_READY = "not ready"
    """Never a backend. DNS returns such containers only if their name has no others."""


class Reason(StrEnum):
    """Why a container is not ready. Only its own host knows that."""

    HEALTH_CHECK = "health check"
    PAUSED = "paused"
    STOPPING = "stopping"
    ONE_OFF = "one-off"


def readiness(ready: bool, has_failed: bool, is_drained: bool) -> Readiness:
    """``ready`` is the container's own state; the other arguments describe its host."""
    if not ready:
        return Readiness.NOT_READY
    if has_failed:
        return Readiness.HOST_FAILED
    return Readiness.DRAINED if is_drained else Readiness.READY
