"""Which Compose files ask for a default deny that Podman's API drops."""

import os
from pathlib import Path

import pytest

from tulle.resources.labels import PROJECT
from tulle.runtimes.podman.compose_files import MAX_FILES, MAX_SIZE, dropped

pytestmark = pytest.mark.gate

SERVICE = "services:\n  db:\n    labels: {tulle.allow: web}\nnetworks:\n"
OPTION, LABEL = '  a:\n    driver_opts:\n      tulle.closed: "true"\n', "    labels: [tulle.closed=true]\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (SERVICE + OPTION, 1),
        (SERVICE + OPTION + f"#{LABEL}", 1),
        (SERVICE + OPTION + LABEL + OPTION.replace("a:", "b:"), 2),
        (SERVICE + OPTION + "  b:\n" + LABEL, 2),
        ("x-net: &net {driver_opts: {tulle.closed: true}}\n" + SERVICE + "  a: {<<: [*net]}\n  b: *net", 2),
        ("x-both: &both {tulle.closed: true}\n" + SERVICE + "  a: {driver_opts: *both, labels: *both}", 0),
        (SERVICE + "  a:\n    driver_opts: !override {tulle.closed: '${CLOSED}'}\n  b:\n", 1),
        ('{\n\t"networks": {"a": {"driver_opts": {"tulle.closed": "true"}}}\n}', 1),
        (f"{SERVICE}{OPTION}---\nnetworks:\n  a:\n{LABEL}", 0),
        (f"{SERVICE}{OPTION}{LABEL}---\nnetworks: {{a: {{labels: !reset []}}}}", 1),
        (f"{SERVICE}{OPTION}{LABEL}---\nnetworks: {{a: !override {{driver_opts: {{tulle.closed: 1}}}}}}", 1),
        (f"{SERVICE}{OPTION}{LABEL}---\nnetworks: {{a: {{labels: {{tulle.closed: false}}}}}}", 1),
        (f"{SERVICE}{OPTION}{LABEL}---\nnetworks: {{a: {{labels: {{tulle.closed: !reset null}}}}}}", 1),
        (f"{SERVICE}{OPTION}{LABEL}---\nnetworks: {{a: {{labels: {{team: !reset null}}}}}}", 0),
        ((SERVICE + OPTION + LABEL).replace("true", "$CLOSED") + f"---\nnetworks:\n{OPTION}", 1),
        (SERVICE + OPTION + LABEL.replace("true", "0"), 1),
        (SERVICE + OPTION + "    labels: {tulle.closed: '${CLOSED:-false}'}", 1),
        ((SERVICE + OPTION + LABEL).replace("true", "$CLOSED"), 0),
        (SERVICE + OPTION.replace("true", "no"), 0),
        ("x: &x {driver_opts: {tulle.closed: 1}}\ny: &y {}\n" + SERVICE + "  a: {<<: *x, <<: *y}", 1),
        ("x: &same 1\ny: &same 2\n" + SERVICE + OPTION, 1),
        ("# includes nothing, and only Compose can parse it\nx-command: [--listen, :8080]\n" + SERVICE, 0),
        ('x: "\\UFFFFFFFF"\n' + SERVICE + OPTION, None),
        ("networks: {a: &a {<<: *a, driver_opts: {tulle.closed: 1}}}", None),
        (SERVICE + OPTION + "  b: [", None),
        pytest.param("include: " + "[" * 2000, None, id="too deep"),
        ('x-options: &closed {"tulle.closed": true}\n' + SERVICE + "  a: {driver_opts: *closed}", 1),
        (SERVICE + OPTION + LABEL, 0),
        (SERVICE + OPTION.replace("true", "false"), 0),
        (SERVICE + "  a: {}  # driver_opts: {tulle.closed: true}", 0),
    ],
)
def test_an_option_without_a_label_is_dropped(tmp_path: Path, text: str, expected: int | None) -> None:
    (tmp_path / "compose.yaml").write_text(text)
    labels = {f"{PROJECT}.config_files": f"{tmp_path}/compose.yaml"}
    assert dropped(labels) == expected
    assert dropped(labels | {"io.podman.compose.project": "shop"}) == 0


@pytest.mark.parametrize("directory", ["/dev/fd", "/proc/self/fd"])
def test_a_descriptor_of_compose_is_not_taken_for_the_daemons(tmp_path: Path, directory: str) -> None:
    """As after ``compose -f <(envsubst <compose.yaml)``."""
    (tmp_path / "unrelated").write_text(SERVICE + OPTION)
    with (tmp_path / "unrelated").open() as file:
        assert dropped({f"{PROJECT}.config_files": f"{directory}/{file.fileno()}"}) is None


def test_a_named_pipe_is_not_emptied(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with open(os.open(tmp_path / "pipe", os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as pipe:
        pipe.write(b"for Compose")
        assert dropped({f"{PROJECT}.config_files": f"{tmp_path}/pipe"}) is None
        assert pipe.read() == b"for Compose"


def in_project(directory: Path, text: str, files: str = "compose.yaml") -> int | None:
    (directory / "compose.yaml").write_text(text)
    return dropped({f"{PROJECT}.config_files": files, f"{PROJECT}.working_dir": str(directory)})


@pytest.mark.parametrize("files", ["-", "", "compose.yaml,/removed.yaml", "oci://registry.example/shop"])
def test_an_unreadable_file_is_not_empty(tmp_path: Path, files: str) -> None:
    assert in_project(tmp_path, SERVICE, files) is None
    assert dropped({f"{PROJECT}.config_files": files, "io.podman.compose.project": "shop"}) == 0


@pytest.mark.parametrize(
    ("include", "expected"),
    [
        ("include:\n  - my db/a.yaml  # comment\n\n", 1),
        ("\ufeffinclude:\r\n- './my db/a.yaml'\r\n", 1),
        ('include: [empty, {path: "my db/a.yaml"}]\n', 1),
        ("include:\n  - path:\n      - my db/a.yaml\n    project_directory: my db\n    env_file: empty\n", 1),
        ("include: [empty]\n", 0),
        ("x-watch:\n  include: ['*.py']\n# include: [removed.yaml]\n", 0),
        ("""x-mail: {SPF: "include:_spf.example.com", JSON: '{"include": ["a"]}'}\n""", 0),
        ("include: [removed.yaml]\n", None),
        ("include:\n  - ${PART:-empty}\n", None),
        ("include:\n  - https://git.example/shop.git\n", None),
    ],
)
def test_included_files_are_followed(tmp_path: Path, include: str, expected: int | None) -> None:
    (tmp_path / "my db").mkdir()
    (tmp_path / "my db/a.yaml").write_text("include: [b.yaml, ../compose.yaml]")
    (tmp_path / "my db/b.yaml").write_text(SERVICE + OPTION)
    (tmp_path / "empty").touch()
    assert in_project(tmp_path, include + SERVICE) == expected


def test_another_file_may_add_or_remove_the_label(tmp_path: Path) -> None:
    (tmp_path / "override.yaml").write_text(f"networks:\n  a:\n{LABEL}")
    assert in_project(tmp_path, SERVICE + OPTION, "compose.yaml,override.yaml") == 0
    (tmp_path / "override.yaml").write_text("networks:\n  a:\n    labels: !override {team: shop}")
    assert in_project(tmp_path, SERVICE + OPTION + LABEL, "compose.yaml,override.yaml") == 1


def test_what_is_beyond_a_limit_is_unreadable(tmp_path: Path) -> None:
    assert in_project(tmp_path, "#" * 100_000 + "\n" + SERVICE + OPTION) == 1
    assert in_project(tmp_path, "#" * MAX_SIZE + "\n" + SERVICE + OPTION) is None
    for number in range(MAX_FILES):
        (tmp_path / str(number)).touch()
    assert in_project(tmp_path, f"include: {list(range(MAX_FILES - 1))}") == 0
    assert in_project(tmp_path, f"include: {list(range(MAX_FILES))}") is None
