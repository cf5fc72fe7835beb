"""Which Compose files ask for a default deny that Podman's API drops."""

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
