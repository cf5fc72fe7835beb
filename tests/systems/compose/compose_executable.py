"""Finds the current Docker Compose."""

import subprocess
from pathlib import Path

TEMPORARY = "".join(
    f"{kind}_temp_path /tmp/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
)


def executable(script: str) -> str:
    path = Path(__file__).parents[3] / "scripts" / script
    return subprocess.run([path], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
