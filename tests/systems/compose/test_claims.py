"""Ordinary Compose projects keep one copy of their data, whatever a user runs on a second host."""

import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest
from compose_project import program

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from lab.host import tulle_program
from testlib.advice import followed
from testlib.health import assert_healthy
from testlib.problem_codes import provoked
from tulle.problems import Code

__all__ = ["program"]  # fixtures

REFUSED = "has its data on"
IDLE = {"image": IMAGE, "command": "sleep infinity", "stop_signal": "SIGKILL", "pull_policy": "never"}


@pytest.fixture(scope="module")
def joined() -> Generator[list[Engine]]:
    with Lab() as lab:
        yield joined_engines(lab, 2)


def mounting(*volumes: str, **settings: Any) -> dict[str, Any]:
    return IDLE | {"volumes": list(volumes)} | settings


class Stack:
    """A project that has a directory of its own on each host."""

    def __init__(self, program: str, name: str, **services: dict[str, Any]) -> None:
        self.program, self.name, self.services = program, name, services

    def directory(self, engine: Engine) -> Path:
        return engine.host.directory / self.name

    def command(self, engine: Engine, words: str) -> list[str | Path]:
        sources = (
            mount.partition(":")[0] for each in self.services.values() for mount in each.get("volumes", ())
        )
        volumes = {source: {} for source in sources if source.isalpha()}
        file = {"services": self.services, "volumes": volumes, "networks": {"default": {"driver": "tulle"}}}
        self.directory(engine).mkdir(exist_ok=True)
        (self.directory(engine) / "compose.yaml").write_text(json.dumps(file))
        return [self.program, "--project-directory", self.directory(engine), *shlex.split(words)]

    def run(self, engine: Engine, words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return engine.host.run(
            *self.command(engine, words), env=engine.host.environment(), timeout=180, check=check
        )

    def refusal(self, engine: Engine, words: str = "up -d") -> str:
        result = self.run(engine, words, check=False)
        assert result.returncode, f"`{words}` has succeeded"
        return result.stderr

    def wait_claimed(self, engine: Engine, *services: str) -> None:
        def claimed() -> list[str]:
            return sorted(
                row["service"]
                for row in engine.host.json("project", "ls")["claims"]
                if row["project"] == self.name
            )

        wait_until(lambda: claimed() == sorted(services), what=f"{services} are claimed")

    def start(self, first: Engine, second: Engine, *claimed: str) -> None:
        self.run(first, "up -d")
        self.wait_claimed(second, *claimed)
        second.wait_network(f"{self.name}_default")

    def running(self, engine: Engine) -> list[str]:
        return sorted(self.run(engine, "ps --services --status running").stdout.split())


def test_the_first_command_of_a_refusal_starts_all_that_has_no_data(
    program: str, joined: list[Engine]
) -> None:
    first, second = joined
    for engine in joined:
        engine.docker("tag", IMAGE, "redis:8")
    stack = Stack(
        program,
        "store",
        db=mounting("data:/data"),
        backup=mounting("data:/data:ro"),
        queue=IDLE | {"image": "redis:8", "expose": ["6379"]},
        web=mounting("uploads:/uploads"),
        worker=mounting("uploads:/uploads"),
        api=mounting("./logs:/app/logs", depends_on=["db", "queue"]),
    )
    stack.start(first, second, "db", "queue", "web", "worker")
    command = re.findall("`tulle (.*?)`", stack.refusal(second))[0]
    script = f'cd {stack.directory(second)}; PATH={Path(program).parent}:$PATH; exec "$@"'
    for services in ((), ("api",)):  # api stays on the first host unless it is specified
        words = *tulle_program(), *command.split(), *services
        second.host.run("sh", "-c", script, "-", *words, env=second.host.environment(), timeout=180)
    assert stack.running(second) == ["api"]
    for service in ("backup", "queue", "worker"):
        assert REFUSED in stack.refusal(second, f"up -d {service}")
    assert "one-off container" in stack.refusal(second, "run --rm db true")
    stack.run(second, "run --rm queue true")
    assert_healthy(first.host, second.host)


def test_a_service_does_not_split_the_volume_of_another(program: str, joined: list[Engine]) -> None:
    first, second = joined
    stack = Stack(program, "split", web=mounting("uploads:/uploads"), worker=mounting("uploads:/files"))
    stack.run(first, "up -d web")
    stack.wait_claimed(second, "web")
    second.wait_network("split_default")
    assert "(the volume split_uploads)" in stack.refusal(second, "up -d worker")
    with followed(Code.SERVICE_REFUSED, second.host.report) as advice:
        advice.run(second.host, "tulle project claim")
    wait_until(lambda: provoked(Code.SECOND_COPY, first.host.report()))
    stack.run(first, "down --volumes")


def test_data_without_a_named_volume_stays_on_one_host(program: str, joined: list[Engine]) -> None:
    first, second = joined
    for engine in joined:
        engine.docker("tag", IMAGE, "keycloak:26")
    keycloak = IDLE | {"image": "keycloak:26", "command": "sh -c 'sleep infinity' start-dev"}
    stack = Stack(
        program,
        "unnamed",
        db=mounting("/data"),
        backup=IDLE | {"volumes_from": ["db:ro"], "profiles": ["backup"]},
        embedded=keycloak,
        external=keycloak | {"environment": {"KC_DB": "postgres"}},
    )
    stack.start(first, second, "db", "embedded")
    for service in ("db", "embedded", "backup"):
        assert f"{service} of unnamed {REFUSED}" in stack.refusal(second, f"up -d --no-deps {service}")
    stack.run(second, "up -d external")
    stack.run(first, "up -d backup")
    for engine in joined:
        stack.run(engine, "--profile backup down --volumes")


def test_claims_end_with_the_volumes_that_can_be_used_again(program: str, joined: list[Engine]) -> None:
    first, second = joined
    stack = Stack(program, "ends", cache=mounting("/data"), db=mounting("data:/data", "./init:/init"))
    for engine in joined:
        (stack.directory(engine) / "init").mkdir(parents=True)
        (stack.directory(engine) / "init/schema.sql").touch()
    stack.start(first, second, "cache", "db")
    stack.run(first, "down")
    stack.wait_claimed(second, "db")
    stack.run(first, "down --volumes")
    stack.wait_claimed(second)
    stack.run(second, "up -d")


def test_an_empty_copy_does_not_lock_out_a_restored_volume(program: str, joined: list[Engine]) -> None:
    first, second = joined
    stack = Stack(program, "restored", db=mounting("data:/data"))
    stack.run(first, "create db")
    first.docker("run", "--rm", "--volume=restored_data:/data", IMAGE, "touch", "/data/rows")
    second.wait_network("restored_default")
    wait_until(lambda: "compose create" in second.host.refuses("project", "claim", "restored", "db").stderr)
    assert REFUSED in stack.refusal(second)
    stack.run(first, "up -d")


def test_a_move_cuts_off_the_sidecar_and_the_old_copy_never_returns(
    program: str, joined: list[Engine]
) -> None:
    old, new = joined
    stack = Stack(program, "moved", db=mounting("data:/data"), backup=mounting("data:/data:ro"))
    stack.start(old, new, "db")
    assert f"backup on {old.host.short}" in new.host.try_tulle("project", "claim", "moved", "db").stderr
    stack.run(new, "up -d")
    wait_until(lambda: "moved-backup-1 is a second copy" in provoked(Code.SECOND_COPY, old.host.report()))
    stack.run(new, "down --volumes")
    stack.wait_claimed(old)
    assert "moved-db-1 is a second copy" in provoked(Code.SECOND_COPY, old.host.report())
    with followed(Code.SECOND_COPY, old.host.report) as advice:
        advice.run(old, "docker stop")
    assert "outdated copy" in stack.refusal(old)
    stack.run(new, "up -d")
    stack.run(new, "stop")
    wait_until(lambda: old.host.tulle("project", "release", "moved", "db") is not None)
    with followed(Code.OUTDATED_COPY, old.host.report, about="moved", from_manual=True) as advice:
        advice.run(old.host, "tulle project claim", PROJECT="moved", SERVICE="db")
    stack.run(old, "up -d")
    stack.run(new, "down --volumes")


def test_a_confirmed_name_outlasts_a_new_checkout(program: str, joined: list[Engine]) -> None:
    first, second = joined
    stack = Stack(program, "app", web=IDLE, db=mounting("./data:/data"))
    stack.run(first, "up -d web")
    stack.wait_claimed(second, "")
    second.host.tulle(*re.findall("`tulle (.*?)`", stack.refusal(second, "up -d web"))[0].split())
    stack.run(second, "up -d")
    stack.wait_claimed(second, "", "", "db")
    stack.run(second, "down")
    shutil.rmtree(stack.directory(second))
    stack.wait_claimed(second, "", "")  # the daemon has seen the deletion
    stack.run(second, "up -d web")
    stack.run(second, "down")
    second.host.tulle("project", "release", "app")
    assert "like the project in" in stack.refusal(second, "up -d web")


def test_a_pre_start_hook_gets_no_clients(program: str, joined: list[Engine]) -> None:
    first, second = joined
    web = IDLE | {"command": ["nc", "-ll", "-p", "80", "-e", "echo", "hello"]}
    stack = Stack(program, "hooked", web=web, client=IDLE)
    stack.start(first, second)
    stack.services["web"] = web | {"pre_start": [{"command": "sleep 300"}]}
    second.host.start(
        *stack.command(second, "up -d web"), output=subprocess.DEVNULL, env=second.host.environment()
    )
    hook = wait_until(
        lambda: second.docker("ps", "--quiet", "--filter=label=com.docker.compose.hook").stdout, 60
    ).strip()
    address = second.inside(hook, "hostname", "-i").split()[0]
    wait_until(lambda: address in first.host.tulle("container", "ls", "--all-hosts"))
    replies = first.inside(
        "hooked-client-1", "sh", "-c", "for n in $(seq 20); do nc -w 2 web 80 </dev/null; done"
    )
    assert replies.split() == ["hello"] * 20
