"""A host on which tulle runs under the name ``weave``."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

from lab import Host
from lab.namespace import CommandFailed

WEAVE = Path(sys.executable).with_name("weave")
"""Both names are installed."""


class WeaveHost:
    """A host on which somebody types ``weave``."""

    def __init__(self, host: Host) -> None:
        self.host = host
        kept = {
            name: value for name, value in os.environ.items() if not name.startswith(("TULLE_", "WEAVE_"))
        }
        self.variables = {
            **kept,
            "WEAVE_SOCKET": str(host.socket_path),
            "WEAVE_STATE_DIR": str(host.state),
            "DOCKER_HOST": f"unix://{host.directory}/no-engine.sock",
        }

    def __call__(self, line: str, **variables: str) -> str:
        done = self.tried(line, **variables)
        if done.returncode != 0:
            raise CommandFailed(done)
        return done.stdout.strip()

    def tried(self, line: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return self.host.run(str(WEAVE), *shlex.split(line), env={**self.variables, **variables}, check=False)
