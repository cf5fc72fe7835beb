"""Which process is the engine, and which TLS settings it has. ``test_engine_tls.py`` compares them."""

import json
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from runtimes.docker.dockerd_process import dockerd_process
from tulle.errors import UserError
from tulle.runtimes.docker.engine_settings import find_engine, tls_of

pytestmark = pytest.mark.gate

VERIFIES = {"tlsverify": True}


@pytest.mark.parametrize(
    ("flags", "configured", "options"),
    [
        (["-H", "unix://"], {}, {}),
        (["--tlsverify", "--tlscacert=/a b", "--tlscert", "/c", "--tlskey=/old", "--tlskey=/k"], {},
         {**VERIFIES, "tlscacert": "/a b", "tlscert": "/c", "tlskey": "/k"}),
        (["--tls"], {}, {"tls": True, **VERIFIES}),
        (["--tls=0"], {}, {}),
        (["--tlsverify=false"], {}, {"tls": True}),
        (["--tlsverify=F", "--tlsverify=1"], {}, VERIFIES),
        ([], {"tls": True, "tlscacert": "/ca", "hosts": ["fd://"]},
         {"tls": True, **VERIFIES, "tlscacert": "/ca"}),
        ([], {"tls": True, "tlsverify": False}, {"tls": True}),
        (["--tls=false"], {"tlsverify": True}, VERIFIES),
    ],
)  # fmt: skip
def test_tls_options(
    tmp_path: Path, flags: list[str], configured: dict[str, object], options: dict[str, object]
) -> None:
    process = dockerd_process(tmp_path, *flags)
    (process / "root/etc/docker/daemon.json").write_text(json.dumps(configured))
    assert tls_of(process) == options


@pytest.mark.parametrize(
    ("variable", "directory"), [("DOCKER_CERT_PATH", ""), ("DOCKER_CONFIG", ""), ("HOME", "/.docker")]
)
def test_the_environment_has_the_default_files(tmp_path: Path, variable: str, directory: str) -> None:
    process = dockerd_process(tmp_path, DOCKER_TLS_VERIFY="1", **{variable: "/own"})
    options = tls_of(process, usable_here=True)
    assert (options["tlsverify"], options["tlskey"]) == (True, f"{process}/root/own{directory}/key.pem")


@pytest.mark.parametrize("content", [None, "{", "[1]"])
def test_an_unreadable_configuration_is_not_one_without_tls(tmp_path: Path, content: str | None) -> None:
    process = dockerd_process(tmp_path, "--config-file", "/own.json")
    if content is not None:
        (process / "root/own.json").write_text(content)
    with pytest.raises(UserError, match="cannot be read"):
        tls_of(process)


def test_the_engine_is_the_dockerd_that_has_the_socket(tmp_path: Path) -> None:
    """Like systemd, this process creates the sockets and passes them on."""
    (tmp_path / "dockerd").symlink_to("/bin/sh")
    with ExitStack() as stack:
        expected: dict[str, Path | None] = {}
        for name in ("first", "second", "no engine"):
            listener = stack.enter_context(socket.socket(socket.AF_UNIX))
            listener.bind(str(tmp_path / name))
            listener.listen()
            expected[name] = None
            if name != "no engine":
                command = [tmp_path / "dockerd", "-c", "echo; read line"]
                pipe = subprocess.PIPE
                engine = subprocess.Popen(command, stdin=pipe, stdout=pipe, pass_fds=[listener.fileno()])
                stack.enter_context(engine).stdout.readline()
                expected[name] = Path(f"/proc/{engine.pid}")
        assert {name: find_engine(str(tmp_path / name)) for name in expected} == expected
