"""Which static configurations of Traefik have constraints."""

from pathlib import Path

import pytest

from tulle.features.traefik import static_configuration
from tulle.features.traefik.static_configuration import UNREAD, Verdict, find_constraints

pytestmark = pytest.mark.gate

SET = 'constraints: "Label(`zone`, `public`)"'


@pytest.fixture
def process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(static_configuration, "PROCESSES", tmp_path)
    (tmp_path / "7/root/etc/traefik").mkdir(parents=True)
    (tmp_path / "7/cmdline").write_text("traefik\0--configFile\0/own.yml\0--configfile=own.toml\0")
    (tmp_path / "7/environ").write_text("HOME=/user\0")
    return tmp_path / "7"


@pytest.mark.parametrize(
    ("path", "text", "is_withheld"),
    [
        ("root/etc/traefik/traefik.yml", f"providers:\n  docker:\n    {SET}\n", True),
        ("root/etc/traefik/traefik.yaml", "providers: {docker: {Constraints: 'x'}}", True),
        ("root/etc/traefik/traefik.yml", "    constraints: >-\r\n      Label(`a`, `b`)\r\n", True),
        ("root/user/.config/traefik.toml", '[providers.docker]\nconstraints = "x"', True),
        ("cwd/traefik.yml", SET, True),
        ("root/own.yml", SET, True),
        ("cwd/own.toml", SET, True),
        ("root/etc/traefik/traefik.yml", f"providers:\n  # {SET}\n  docker: {{}}  # {SET}", False),
        ("root/etc/traefik/traefik.yml", 'constraints: ""\nlog: {}', False),
        ("root/etc/traefik/other.yml", SET, False),
    ],
)
def test_constraints_are_found_where_traefik_reads_them(
    process: Path, path: str, text: str, is_withheld: bool
) -> None:
    (process / path).parent.mkdir(parents=True, exist_ok=True)
    (process / path).write_text(text)
    verdict, why = find_constraints(7)
    assert verdict is (Verdict.WITHHELD if is_withheld else Verdict.ALLOWED)
    assert why.endswith(f"{Path(path).name} has constraints") if is_withheld else why == ""


def test_what_cannot_be_read_may_have_constraints(process: Path) -> None:
    (process / "root/etc/traefik/traefik.yml").symlink_to("traefik.yml")
    assert "cannot be read" in find_constraints(7).reason
    assert find_constraints(8) == UNREAD


@pytest.mark.parametrize(
    ("link", "target"),
    [
        ("etc/traefik", "/config"),
        ("own.yml", "/config/traefik.yml"),
        ("etc/traefik/traefik.yml", "../../config/traefik.yml"),
    ],
)
def test_links_resolve_inside_the_container(process: Path, link: str, target: str) -> None:
    root = process / "root"
    if (root / link).is_dir():
        (root / link).rmdir()
    (root / link).symlink_to(target)
    (root / "config").mkdir()
    (root / "config/traefik.yml").write_text("log: {}")
    assert find_constraints(7).verdict is Verdict.ALLOWED
    (root / "config/traefik.yml").write_text(SET)
    assert find_constraints(7).reason.endswith("has constraints")


def test_a_link_does_not_reach_the_hosts_files(process: Path, tmp_path: Path) -> None:
    (tmp_path / "traefik.yml").write_text(SET)
    (process / "root/etc/traefik").rmdir()
    (process / "root/etc/traefik").symlink_to(tmp_path)
    assert find_constraints(7).verdict is Verdict.ALLOWED
