"""``join`` says on a terminal what it waits for."""

import socket
import sys
from pathlib import Path

import pytest

from cli.conftest import Run
from tulle.cli.setup import cluster_options
from tulle.cli.setup.cluster_options import _ask


@pytest.mark.parametrize("is_terminal", [True, False])
def test_the_first_failure_is_shown_before_the_timeout(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_terminal: bool
) -> None:
    def give_up(_seconds: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(cluster_options, "_ask", _ask)  # conftest.py has replaced it
    monkeypatch.setattr("time.sleep", give_up)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal, raising=False)
    (tmp_path / "secret").write_text("correct horse battery staple")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        peer = f"127.0.0.1:{closed.getsockname()[1]}"
        got = tulle("join", "--password-file", str(tmp_path / "secret"), peer)
    assert got.status == 130
    assert got.err.startswith(f"connecting to {peer}...\n{peer}: connection refused; check") == is_terminal
