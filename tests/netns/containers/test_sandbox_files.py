"""Namespace files that are mounted only in an engine's own mount namespace, as with Ubuntu's Docker snap."""

import subprocess
from pathlib import Path

import pytest

from lab.container import Container
from netns.support import Run
from tulle.errors import UserError
from tulle.host.containers import docker_routes
from tulle.host.containers.netns_lookup import find_container

_ENGINE = 'mount --bind "$0" "$1" && echo mounted && exec cat'


def test_a_sandbox_is_found_through_each_process_of_the_engine(
    run: Run, container: Container, tmp_path: Path
) -> None:
    sandbox = tmp_path / "netns" / "0123456789ab"
    sandbox.parent.mkdir()
    sandbox.touch()
    expected = run(find_container(container.reference)).namespace
    command = "unshare", "--mount", "--propagation", "slave", "sh", "-c", _ENGINE, container.path, sandbox
    for _restart in range(2):
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
            assert engine.stdout.readline() == b"mounted\n"
            assert run(docker_routes.look(str(sandbox))).namespace == expected
            assert run(find_container(str(sandbox))).namespace == expected
        with pytest.raises(UserError, match="is not a network namespace"):
            run(find_container(str(sandbox)))
