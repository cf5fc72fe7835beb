"""Completion: the set-up for each shell, and what it completes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from api.fake_daemon import FakeDaemon
from click.shell_completion import ShellComplete

from cli.conftest import Run
from tulle.cli import completion
from tulle.cli.click_commands import Cli
from tulle.cli.program_name import TULLE, WEAVE


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_each_shell_has_a_set_up(tulle: Run, shell: str) -> None:
    got = tulle("completion", shell)
    assert got.status == 0
    assert f"_TULLE_COMPLETE={shell}_complete" in got.out
    assert f"_WEAVE_COMPLETE={shell}_complete" in tulle("completion", shell, personality=WEAVE).out


def complete(*words: str) -> list[str]:
    """What bash would be offered for the last word."""
    program = "import sys; sys.argv[0] = 'tulle'; from tulle.cli.main import main; main()"
    environment = {
        **os.environ,
        "_TULLE_COMPLETE": "bash_complete",
        "COMP_WORDS": " ".join(("tulle", *words)),
        "COMP_CWORD": str(len(words)),
    }
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
    )
    return [line.partition(",")[2] for line in done.stdout.splitlines()]


@pytest.mark.slow
def test_commands_and_views_are_completed() -> None:
    assert complete("p") == ["project", "port", "policy", "ps", "proxy"]
    assert complete("gateway", "") == ["ls", "add", "rm"]
    assert complete("port", "add", "--ne") == ["--network"]
    assert complete("status", "") == ["targets", "connections", "peers", "dns", "ipam", "groups", "members"]
    assert "--ipalloc-range" in complete("launch", "--ip")


def offered(line: str) -> list[str]:
    """The same in this process. The line ends with the incomplete word."""
    *words, incomplete = line.split(" ")
    shell = ShellComplete(Cli(TULLE), {}, "tulle", "_TULLE_COMPLETE")
    return [item.value for item in shell.get_completions(words, incomplete)]


def test_namespaces_are_completed_without_a_daemon(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("web", "db", "worker", "$(reboot)"):
        (tmp_path / name).touch()
    monkeypatch.setattr(completion, "NAMESPACES", str(tmp_path))
    assert offered("container attach ") == ["netns:db", "netns:web", "netns:worker"]
    assert offered("container attach netns:w") == ["netns:web", "netns:worker"]
    monkeypatch.setattr(completion, "NAMESPACES", str(tmp_path / "none"))
    assert offered("container attach ") == []


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("drain ", "h1 h2 h3"),
        ("host rm --force h", "h1 h2 h3"),
        ("host revoke h3", "h3"),
        ("network inspect ", "shop tulle"),
        ("help cl", "cluster client"),
        ("help port ", "ls add rm"),
        ("help status ", ""),
        ("set --unset metr", "metrics-addr"),
        ("set --log-level d", "debug"),
        ("init --container-ipv6 ", "always on-request"),
    ],
)
def test_values_are_completed(daemon: FakeDaemon, line: str, words: str) -> None:
    assert offered(line) == words.split()
