"""One project that has a different name on each host."""

import re
from pathlib import Path

import pytest

from lab import Lab, run, wait_until
from lab.engines import Engine, joined_engines

ROOT = Path(__file__).parents[3]
PROJECT = """
services:
  web: {image: "busybox:lab", command: sleep 1000, stop_signal: SIGKILL}
  db: {image: "busybox:lab", command: sleep 1000, stop_signal: SIGKILL}
networks:
  default: {driver: tulle}
"""


@pytest.mark.long
def test_the_advice_of_trace_joins_the_projects(lab: Lab) -> None:
    first, second = joined_engines(lab, 2)
    (lab.directory / "compose.yaml").write_text(PROJECT)
    program = run([ROOT / "scripts/docker-compose"], timeout=600).stdout.strip()

    def compose(engine: Engine, words: str) -> None:
        host = engine.host
        host.run(program, "--project-directory", lab.directory, *words.split(), env=host.environment())

    def advised_projects() -> list[str]:
        trace = second.host.refuses("trace", "web", "db").stdout
        return re.findall(r"in the project (\w+), .* same name on all hosts", " ".join(trace.split()))

    compose(first, "-p shop up -d db")
    second.wait_network("shop_default")
    compose(second, "-p store up -d web")
    (project,) = wait_until(advised_projects, 30)
    compose(first, "-p shop down")
    compose(first, f"-p {project} up -d db")
    wait_until(lambda: second.inside("store-web-1", "ping", "-c", "1", "db"), 30)
