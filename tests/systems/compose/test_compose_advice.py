"""The Compose commands that `status` and `trace` print make the services reach each other."""

import json
import shlex
from functools import partial

import pytest
from compose_executable import executable

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from testlib.advice import followed, followed_trace
from tulle.problems import Code


def write_project(engine: Engine, service: str, **network: object) -> None:
    services = {service: {"image": IMAGE, "command": "sleep infinity", "stop_signal": "SIGKILL"}}
    project = {"name": "shop", "services": services, "networks": {"default": {"driver": "tulle", **network}}}
    (engine.host.directory / "compose.yaml").write_text(json.dumps(project))


def compose(engine: Engine, command: str) -> None:
    """The lab's Compose is not installed as a plugin of Docker's client."""
    environment = engine.host.environment() | {"COMPOSE_FILE": str(engine.host.directory / "compose.yaml")}
    arguments = shlex.split(command.removeprefix("docker compose"))
    engine.host.run(executable("docker-compose"), *arguments, env=environment, timeout=180)


@pytest.mark.long
def test_two_project_names_and_a_changed_network(lab: Lab) -> None:
    one, two = joined_engines(lab, 2)
    write_project(one, "db")
    write_project(two, "web")
    compose(one, "docker compose up -d")
    compose(two, "docker compose -p store up -d")
    wait_until(lambda: "same name on all hosts" in two.host.refuses("trace", "web", "db").stdout, interval=1)
    compose(two, "docker compose -p store down")
    compose(two, "docker compose -p shop up -d")

    for engine, service in (one, "db"), (two, "web"):
        write_project(engine, service, ipam={"config": [{"subnet": "10.9.0.0/24"}]})
    compose(one, "docker compose up -d --force-recreate")
    with (
        followed(Code.NETWORK_SPLIT, one.host.report, "was changed") as from_status,
        followed_trace(two.host, "web", "db", "was changed") as from_trace,
    ):
        from_status.run(partial(compose, two), "docker compose up")
        from_trace.run(partial(compose, two), "docker compose up")


def test_a_project_with_the_ipam_driver_becomes_isolated(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    write_project(engine, "db", ipam={"driver": "tulle"})
    compose(engine, "docker compose up -d")
    with followed(Code.NETWORK_NOT_ISOLATED, engine.host.report, "shop_default") as advice:
        advice.run(partial(compose, engine), "docker compose down")
        write_project(engine, "db")
        compose(engine, "docker compose up -d")
    assert "shop_default" in engine.host.tulle("network", "ls")


def test_a_service_that_is_still_on_its_bridge(lab: Lab) -> None:
    one, two = joined_engines(lab, 2)
    write_project(one, "db", driver="bridge")
    write_project(two, "web")
    for engine in one, two:
        compose(engine, "docker compose up -d")
    with followed_trace(two.host, "web", "shop-db-1", "is not connected") as advice:
        assert "network connect" not in advice.text
        write_project(one, "db")
        advice.run(partial(compose, one), "docker compose down")
        advice.run(partial(compose, one), "docker compose up")
