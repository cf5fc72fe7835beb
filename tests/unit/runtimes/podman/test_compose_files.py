"""Which Compose files ask for a default deny that Podman's API drops."""

import os
from pathlib import Path

import pytest

from tulle.resources.labels import PROJECT
from tulle.runtimes.podman.compose_files import dropped

pytestmark = pytest.mark.gate

SERVICE = "services:\n  db:\n    labels: {tulle.allow: web}\nnetworks:\n"
OPTION, LABEL = '  a:\n    driver_opts:\n      tulle.closed: "true"\n', "    labels: [tulle.closed=true]\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (SERVICE + OPTION, 1),
        (SERVICE + OPTION + f"#{LABEL}", 1),
        (SERVICE + OPTION + LABEL + OPTION, 2),
        ('x-options: &closed {"tulle.closed": true}\n' + SERVICE + "  a: {driver_opts: *closed}", 1),
        (SERVICE + OPTION + LABEL, 0),
        (SERVICE + OPTION.replace("true", "false"), 0),
        (SERVICE + "  a: {}  # driver_opts: {tulle.closed: true}", 0),
    ],
)
def test_an_option_without_a_label_is_dropped(tmp_path: Path, text: str, expected: int) -> None:
    (tmp_path / "compose.yaml").write_text(text)
    labels = {f"{PROJECT}.config_files": f"{tmp_path}/removed.yaml,-,{tmp_path}/compose.yaml"}
    assert dropped(labels) == expected
    assert dropped(labels | {"io.podman.compose.project": "shop"}) == 0


@pytest.mark.parametrize("directory", ["/dev/fd", "/proc/self/fd"])
def test_a_descriptor_of_compose_is_not_taken_for_the_daemons(tmp_path: Path, directory: str) -> None:
    """As after ``compose -f <(envsubst <compose.yaml)``."""
    (tmp_path / "unrelated").write_text(SERVICE + OPTION)
    with (tmp_path / "unrelated").open() as file:
        assert dropped({f"{PROJECT}.config_files": f"{directory}/{file.fileno()}"}) == 0


def test_a_named_pipe_is_not_emptied(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with open(os.open(tmp_path / "pipe", os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as pipe:
        pipe.write(b"for Compose")
        assert dropped({f"{PROJECT}.config_files": f"{tmp_path}/pipe"}) == 0
        assert pipe.read() == b"for Compose"
