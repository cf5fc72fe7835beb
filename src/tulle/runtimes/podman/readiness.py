"""Derives the health and run state of Podman containers and pods, which decide whether they get new clients.

The functions about health read Podman's files, so they block, and raise ``database.READ_ERRORS``.

An *application* is any container except a pod's infra container and its init containers.
"""

import os
from collections.abc import Sequence

from tulle.core.containers.inventory import RunState
from tulle.runtimes.podman.database import PAUSED, STOPPING, Config, State, health_status
from tulle.runtimes.podman.failed_restarts import should_run

_SYSTEMD = "/run/systemd/system"

Members = Sequence[tuple[Config, State]]
"""One container, or all containers of a pod, running or not."""


def run_state(members: Members) -> RunState:
    states = {state.state for _, state in members}
    if STOPPING in states:
        return RunState.STOPPING
    return RunState.PAUSED if PAUSED in states else RunState.RUNNING


def starts_healthy(config: Config) -> bool:
    """Whether a container is healthy at the moment of its connection. A pod's infra container never is,
    because it is connected before the pod's applications start.
    """
    return not config.is_infra and _passes_check(config, State())


def are_healthy(members: Members) -> bool:
    """Whether at least one application runs, each running one passes its check, and none ``_is_down``."""
    applications = [(config, state) for config, state in members if not (config.is_infra or config.init_type)]
    return any(state.runs for _, state in applications) and all(
        _passes_check(config, state) if state.runs else not _is_down(config, state)
        for config, state in applications
    )


def _is_down(config: Config, state: State) -> bool:
    """Whether a stopped container is a service that its pod now lacks, rather than a job that has finished.

    A pending restart marks a service. A health check alone does not, because a job may inherit one from its
    image. So a container with a check must also have failed, been stopped by a user, or been unhealthy.
    """
    if should_run(config, state):
        return True
    if not _has_check(config):
        return False
    return state.exit_code != 0 or state.stopped_by_user or health_status(config, state) == "unhealthy"


def _has_check(config: Config) -> bool:
    test = config.healthcheck.test if config.healthcheck is not None else None
    return bool(test and test[0].upper() != "NONE")


def _passes_check(config: Config, state: State) -> bool:
    if config.healthcheck is None or not _has_check(config):
        return True
    status = health_status(config, state)
    if status in ("healthy", "unhealthy"):
        return status == "healthy"
    # There is no result yet. Podman runs checks from systemd timers, so without an interval or without
    # systemd, the first result would never come. Such a container is treated as healthy.
    return not (config.healthcheck.interval and os.path.isdir(_SYSTEMD))
