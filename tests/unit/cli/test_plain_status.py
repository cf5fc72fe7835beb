"""The optimized ``tulle status`` prints the same as the complete command line, and leaves errors to it."""

import subprocess
import sys

import pytest
from api.fake_daemon import FakeDaemon

from cli.conftest import Run

RUN = """
import sys
from tulle.cli.main import main
try:
    main()
finally:
    print("click" in sys.modules, file=sys.stderr)
"""


def started(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", RUN, *words], capture_output=True, text=True, check=False)


@pytest.mark.parametrize("words", [("status",), ("status", "peers")])
def test_plain_status_prints_the_same_without_the_option_parser(
    words: tuple[str, ...], daemon: FakeDaemon, tulle: Run
) -> None:
    got = started(*words)
    assert (got.returncode, got.stderr) == (0, "False\n")
    assert got.stdout == tulle(*words).out != ""


@pytest.mark.slow
def test_errors_are_those_of_the_complete_command_line(daemon: FakeDaemon, tulle: Run) -> None:
    for words in (("status", "nonsense"), ("status", "peers", "x"), ("status", "é"), ("status", "")):
        expected = tulle(*words)
        got = started(*words)
        assert (got.returncode, got.stdout) == (expected.status, "")
        assert got.stderr == f"{expected.err}True\n"


def test_no_daemon(tulle: Run) -> None:
    assert started("status").stderr == f"{tulle('status').err}True\n"


def test_a_full_disk(daemon: FakeDaemon) -> None:
    command = '"$0" -c "$1" status >/dev/full'
    got = subprocess.run(
        ["sh", "-c", command, sys.executable, RUN], capture_output=True, text=True, check=False
    )
    assert got.returncode == 1
    assert "no space left" in got.stderr
