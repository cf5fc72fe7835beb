"""What one `docker compose up` costs on an empty host, and beside many other projects.

Each other project has a tulle network and one running container. The control is the same `up` on a bridge,
because Docker and Compose become slower too.
"""

import statistics
import time
from typing import Any

from bench.compose import Cost, Project
from bench.effort import effort
from bench.load import summarize
from bench.rivals import docker_version, use_newest_docker
from lab.engines import Engine, joined_engines
from lab.lab import Lab
from lab.mode import Mode
from tulle.host.dns.container_probes import NEW_FOR
from tulle.resources.labels import PROJECT, SERVICE

SERVICES = 4
OTHERS, ROUNDS, SETTLE_SECONDS = effort((100, 5, NEW_FOR), (2, 1, 1))
"""New containers get more probes."""
rivals = docker_version


def run() -> list[dict[str, Any]]:
    use_newest_docker()
    with Lab(mode=Mode.README) as lab:
        _, engine = joined_engines(lab, 2)
        for command in ("up", "down"):  # Docker creates docker_gwbridge
            Project(engine, "creating", 1).run(command)
        alone = _measure(engine)
        for number in range(OTHERS):
            _add_project(engine, f"other{number}")
        time.sleep(SETTLE_SECONDS)
        return [{"others": 0, **alone}, {"others": OTHERS, **_measure(engine)}]


def _add_project(engine: Engine, name: str) -> None:
    """As Compose would, but quicker."""
    network, label = f"{name}_default", f"--label={PROJECT}={name}"
    engine.docker("network", "create", "--driver", "tulle", label, network)
    engine.run(f"{name}-web-1", options=["--network", network, label, f"--label={SERVICE}=web"])


def _measure(engine: Engine) -> dict[str, Any]:
    ours, bridge = (Project(engine, name, SERVICES) for name in ("creating", "bridge"))
    costs: dict[Project, list[Cost]] = {ours: [], bridge: []}
    for _ in range(ROUNDS):
        for project, found in costs.items():
            found.append(project.run("up"))
            project.run("down")
    return {
        "up": summarize([cost.seconds for cost in costs[ours]], [cost.seconds for cost in costs[bridge]]),
        "cpu_ms": round(1000 * statistics.median(cost.cpu_seconds for cost in costs[ours])),
    }
