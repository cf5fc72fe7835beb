"""A Compose project with a directory on each of the lab's hosts, for ``tulle project up`` and ``move``.

A script stands in for ``ssh``: it runs its command on the host with that name.
"""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from lab import wait_until
from lab.engines import IMAGE, Engine, matching_client
from systems.compose.compose_executable import executable

IDLE = {"image": IMAGE, "command": "sleep infinity", "stop_signal": "SIGKILL"}


class PlacedProject:
    """The project "shop". All engines get the first engine's image."""

    def __init__(self, engines: Sequence[Engine]) -> None:
        self.engines = engines
        self._programs = programs = engines[0].host.lab.directory / "programs"
        programs.mkdir()
        (programs / "docker").symlink_to(matching_client())
        (programs / "docker-compose").symlink_to(executable("docker-compose"))
        cases = "".join(f'{each.host.short}) exec {self._entering(each)} sh -c "$1";;\n' for each in engines)
        script = (
            f'while [ "$1" != -- ]; do shift; done\nhost=$2; shift 2\ncase $host in\n{cases}esac\nexit 255\n'
        )
        (programs / "ssh").write_text(f"#!/bin/sh\n{script}")
        (programs / "ssh").chmod(0o755)
        for engine in engines:
            self.directory(engine).mkdir()
        for engine in engines[1:]:
            self.sh(engines[0], f"docker save {IMAGE} | ssh -- {engine.host.short} 'docker load'")

    def _entering(self, engine: Engine) -> str:
        variables = engine.host.environment()
        variables["PATH"] = f"{self._programs}:{Path(sys.executable).parent}:{variables['PATH']}"
        own = (f"{key}={value}" for key, value in variables.items() if os.environ.get(key) != value)
        return shlex.join([*engine.host._enter(), "env", *own])

    def directory(self, engine: Engine) -> Path:
        return engine.host.directory / "shop"

    def write(
        self,
        services: Mapping[str, Mapping[str, Any]],
        volumes: Sequence[str] = ("data",),
        networks: Mapping[str, Any] | None = None,
    ) -> None:
        file = {
            "services": {name: IDLE | dict(service) for name, service in services.items()},
            "volumes": {name: {} for name in volumes},
            "networks": {"default": {"driver": "tulle"}, **(networks or {})},
        }
        for engine in self.engines:
            (self.directory(engine) / "compose.yaml").write_text(json.dumps(file))

    def sh(self, engine: Engine, script: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a script in the project's directory."""
        inside = shlex.quote(f"cd {self.directory(engine)}; {script}")
        command = f"{self._entering(engine)} sh -ec {inside}"
        return engine.host.run("sh", "-c", command, timeout=180, check=check)

    def up(self, engine: Engine, *words: str) -> dict[str, list[str]]:
        """Returns the hosts of each service."""
        result = json.loads(self.sh(engine, shlex.join(("tulle", "project", "up", "--json", *words))).stdout)
        return {each["service"]: each["hosts"] for each in result["services"]}

    def running(self, engine: Engine) -> list[str]:
        return sorted(
            engine.docker("ps", "--format", '{{.Label "com.docker.compose.service"}}').stdout.split()
        )

    def rows(self, engine: Engine) -> dict[str, dict[str, Any]]:
        return {row["service"]: row for row in engine.host.json("project", "ls")["services"]}

    def wait_known(self, service: str, *hosts: Engine) -> None:
        """Until all hosts list the service as ready on these hosts."""
        expected = [engine.host.short for engine in hosts], len(hosts)

        def is_listed(engine: Engine) -> bool:
            row = self.rows(engine)[service] if service in self.rows(engine) else {}
            return (row.get("hosts"), row.get("ready")) == expected

        wait_until(lambda: all(map(is_listed, self.engines)), what=f"{service} is on {expected[0]}")
