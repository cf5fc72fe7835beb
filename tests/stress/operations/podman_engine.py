"""Podman in the place of a Docker engine. Compose and the checks use its Docker-compatible API."""

import subprocess
from pathlib import Path
from typing import Any

from lab import Lab, wait_until
from lab.engines import Engine
from lab.podman import NewPodmanHost
from lab.power import RebootableHost


class _Host(RebootableHost, NewPodmanHost):
    places = (*NewPodmanHost.places, "/run/runc")

    def mounts(self) -> dict[str, Path]:
        return RebootableHost.mounts(self) | NewPodmanHost.mounts(self)

    def power_cycle(self) -> None:
        self.podman("unpause", "--all")  # frozen processes cannot be killed
        super().power_cycle()


class PodmanEngine(Engine):
    """``start``, ``stop`` and ``kill`` affect only the API service."""

    host: _Host

    def __init__(self, lab: Lab, short: str) -> None:
        super().__init__(lab, short, _Host)
        self.socket = self.host.directory / "podman.sock"

    def begin_start(self) -> None:
        command = "podman", "system", "service", "--time=0", f"unix://{self.socket}"
        self.socket.unlink(missing_ok=True)
        with self.log.open("a") as output:
            self._process = self.host.start(*command, output=output, env=self.host.environment())

    def wait_ready(self) -> None:
        wait_until(self.answers, what=f"Podman's API on {self.host.short}")

    def docker(self, *arguments: object, check: bool = True, **_: Any) -> subprocess.CompletedProcess[str]:
        words = ["podman" if word == "bridge" else word for word in arguments]
        if words[:2] == ["rm", "-f"]:
            words += ["--depend", "--time=0"]
        return self.host.podman(*words, check=check)

    def apply_restart_policies(self) -> None:
        """As podman-restart.service does at boot. The checks report containers that stay down."""
        self.docker("start", "--all", "--filter", "restart-policy=always", check=False)
