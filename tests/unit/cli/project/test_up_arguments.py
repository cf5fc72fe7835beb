"""``tulle project up`` passes Compose's arguments to their places."""

from pathlib import Path

import click
import pytest

from tulle.cli.project import docker
from tulle.cli.project.up import Arguments, project_directory
from tulle.errors import UserError


@pytest.mark.parametrize(
    ("typed", "command"),
    [
        ("--build -f a.yaml --wait -pshop web", "-f a.yaml -p shop up -d --no-deps --build --wait web"),
        ("-dt5 --pull=never --profile debug", "--profile debug up -d --no-deps -t 5 --pull never web"),
        ("--scale web=3 --scale=db=2 --wait=true", "up -d --no-deps --scale web=3 --wait=true web"),
    ],
)
def test_the_command(typed: str, command: str) -> None:
    assert Arguments.parse(typed.split()).up(["web"]) == ["docker", "compose", *command.split()]


@pytest.mark.parametrize("typed", ["-y", "-dy", "--yes=true", "-V", "--scale db=0", "-f -", "--profile"])
def test_what_could_delete_data_or_cannot_work_is_refused(typed: str) -> None:
    with pytest.raises(click.UsageError):
        Arguments.parse(typed.split())


def test_compose_1_is_called_too_old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (program := tmp_path / "docker-compose").write_text("#!/bin/sh\necho 1.29.2\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UserError, match=r"Compose 1\.29\.2 is too old; install version 2\.26"):
        docker.compose_command.__wrapped__()


def test_the_projects_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "below").mkdir()
    (tmp_path / "compose.yaml").touch()
    monkeypatch.chdir(tmp_path / "below")
    typed = "", "-f ../a/b.yaml -f c.yaml", "-f c.yaml --project-directory /srv"
    found = [project_directory(Arguments.parse(words.split())) for words in typed]
    assert found == [str(tmp_path), str(tmp_path / "a"), "/srv"]


@pytest.mark.parametrize(
    ("typed", "endings"),
    [
        ("--force-recreate --wait web", ["--force-recreate --no-start web", "--wait db web"]),
        ("--force-recreate elsewhere", ["db web"]),
        ("--force-recreate", ["--force-recreate db web"]),
        ("--force-recreate web db", ["--force-recreate db web"]),
        ("--force-recreate --always-recreate-deps web", ["--force-recreate --always-recreate-deps db web"]),
    ],
)
def test_dependencies_are_not_recreated_by_force(typed: str, endings: list[str]) -> None:
    commands = Arguments.parse(typed.split()).commands(["db", "web"])
    assert commands == [f"docker compose up -d --no-deps {ending}".split() for ending in endings]
