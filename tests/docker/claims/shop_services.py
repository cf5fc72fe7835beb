"""The services of a Compose project, started with the labels that Compose sets."""

import subprocess
from collections.abc import Sequence

from lab import wait_until
from lab.engines import IMAGE, Engine

REFUSED = "has its data on"


def labels(project: str, service: str, directory: str = "") -> list[str]:
    values = {"project": project, "service": service, "project.working_dir": directory or f"/srv/{project}"}
    return [f"--label=com.docker.compose.{key}={value}" for key, value in values.items()]


def create_network(project: str, first: Engine, *others: Engine) -> None:
    first.docker("network", "create", "--driver", "tulle", project)
    for engine in others:
        engine.wait_network(project)


def try_service(
    engine: Engine, project: str, service: str, *options: str, directory: str = ""
) -> subprocess.CompletedProcess[str]:
    """Replace its container. The server replies to each line with the name of its host."""
    name, serve = f"{project}-{service}-1", f"while read line; do echo {engine.host.short}; done"
    engine.docker("rm", "--force", name, check=False)
    network = "--network", project, "--network-alias", service
    command = (
        "run",
        "--detach",
        "--name",
        name,
        "--stop-signal=KILL",
        *network,
        *labels(project, service, directory),
    )
    return engine.docker(
        *command, *options, IMAGE, "nc", "-ll", "-p", "5432", "-e", "sh", "-c", serve, check=False
    )


def try_db(engine: Engine, project: str, *options: str) -> subprocess.CompletedProcess[str]:
    return try_service(engine, project, "db", "--volume", f"{project}_data:/data", *options)


def start_db(engine: Engine, project: str, *options: str) -> None:
    started = try_db(engine, project, *options)
    assert started.returncode == 0, started.stderr


def start_web(engine: Engine, project: str) -> None:
    started = try_service(engine, project, "web")
    assert started.returncode == 0, started.stderr


def owners(engine: Engine, project: str) -> list[str]:
    return sorted(
        row["host"] for row in engine.host.json("project", "ls")["claims"] if row["project"] == project
    )


def wait_owners(engines: Sequence[Engine], project: str, *expected: Engine) -> None:
    names = sorted(engine.host.short for engine in expected)
    for engine in engines:
        wait_until(lambda engine=engine: owners(engine, project) == names, what=f"{names} own {project}")


def databases_of_web(engine: Engine, project: str) -> set[str]:
    """The hosts that reply to ten new connections, and "none" if one has failed."""
    ask = "for n in $(seq 10); do echo row | timeout 2 nc db 5432 | grep . || echo none; done"
    return set(engine.inside(f"{project}-web-1", "sh", "-c", ask).split())


def wait_served_by(engines: Sequence[Engine], project: str, *expected: Engine) -> None:
    names = {engine.host.short for engine in expected}
    for engine in engines:
        wait_until(lambda engine=engine: databases_of_web(engine, project) == names, what=f"{names} serve")
