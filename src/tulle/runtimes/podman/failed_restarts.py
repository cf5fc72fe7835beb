"""Reports containers that stay down despite their restart policy. Podman never retries a failed start
(``handleRestartPolicy`` in Podman 5.8's libpod/container_internal.go).

The daemon restarts such containers for Docker, but not for Podman, for two reasons:

- Podman has no service that always runs. The daemon would have to run `podman start` itself, and the
  container would inherit the daemon's sandbox.
- Podman's database does not show whether a user stopped a container before or after the failed start.

A *sidecar* is a container that uses the network namespace of another container, its *owner*.
"""

import re
from collections.abc import Sequence, Set

from tulle.host.concurrency.grace_period import GracePeriod
from tulle.problems import Code, Problem
from tulle.runtimes.podman.database import Config, Networks, State

RESTART_TIME = 10.0
"""Seconds for which Podman may still be restarting a container."""

_NETWORK_ERROR = re.compile('"tulle" failed|^starting some containers')
"""Podman stores errors only as text. This matches a failed plugin (netavark's ``PluginDriver``), and a
sidecar whose owner has failed to start (``startDependencies`` in Podman 5.8's libpod)."""

Stopped = Sequence[tuple[Config, State, Networks]]


class FailedRestarts:
    """Remembers the containers that have been awaiting their restart for longer than ``RESTART_TIME``."""

    def __init__(self) -> None:
        self._grace = GracePeriod(RESTART_TIME)
        self._networks: dict[str, Networks] = {}
        """The networks of the containers whose grace period has expired, by container name."""

    def update(self, stopped: Stopped) -> None:
        """Takes the result of ``awaiting_restart``. Each exit of a container has its own grace period."""
        exits = {config.id + state.started_at: (config.name, networks) for config, state, networks in stopped}
        self._networks = dict(exits[key] for key in self._grace.expired(exits))

    def problems(self, our_networks: Set[str]) -> list[Problem]:
        names = sorted(name for name, networks in self._networks.items() if networks.keys() & our_networks)
        if not names:
            return []
        facts = f"Podman failed to restart {', '.join(names)}, and does not try again"
        remedy = f"run `podman start {' '.join(names)}`, or remove the containers that you no longer need"
        return [Problem(Code.PODMAN_RESTART_FAILED, facts, remedy)]


def awaiting_restart(containers: Sequence[tuple[Config, State, Networks]]) -> Stopped:
    """The stopped containers that should run. A sidecar gets its owner's networks."""
    networks = {config.id: own for config, _, own in containers}
    return [
        (config, state, networks.get(config.network_of, own))
        for config, state, own in containers
        if not state.runs and should_run(config, state)
    ]


def should_run(config: Config, state: State) -> bool:
    """Whether Podman's restart policy should have started this stopped container again."""
    never_started = state.started_at.startswith("0001-")  # Go's zero time
    if config.restart_policy in ("", "no") or never_started:
        return False
    # Only `podman start`, as at boot, stores its error. A restart by the policy stores none.
    if _NETWORK_ERROR.search(state.error):
        return True
    has_no_retries_left = 0 < config.restart_retries <= state.restart_count  # 0 means no limit
    is_finished = state.exit_code == 0 or has_no_retries_left
    if config.restart_policy == "on-failure" and is_finished:
        return False
    return state.exited_by_itself and not state.stopped_by_user
