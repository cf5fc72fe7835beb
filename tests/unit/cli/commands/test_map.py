"""How ``tulle map`` finds a browser, and how another machine reaches the page."""

import os
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

from tulle.cli.commands.map import open_browser, ssh_command

NOBODY = 65534


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> Generator[Path]:
    """A desktop, whose browser writes down who opened what."""
    with tempfile.TemporaryDirectory() as directory:  # other users cannot enter those of pytest
        Path(directory).chmod(0o777)
        opener, found = Path(directory, "xdg-open"), Path(directory, "opened")
        opener.write_text(f'#!/bin/sh\necho "$1 $(id -u) $HOME" >{found}\n')
        opener.chmod(0o755)
        monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
        monkeypatch.delenv("WAYLAND_DISPLAY", raising=False)
        monkeypatch.setenv("DISPLAY", ":0")
        yield found


def test_the_browser_belongs_to_the_user_behind_sudo(opened: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can become another user")
    monkeypatch.setenv("SUDO_UID", str(NOBODY))
    browser = open_browser("http://127.0.0.1:1/x")
    assert browser is not None
    assert browser.wait() == 0
    assert opened.read_text().split() == ["http://127.0.0.1:1/x", str(NOBODY), "/nonexistent"]


@pytest.mark.parametrize("display", ["", "localhost:10.0"])
def test_there_is_no_browser_without_a_desktop(
    display: str, opened: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DISPLAY", display)
    assert open_browser("http://127.0.0.1:1/x") is None


def test_the_ssh_command_forwards_the_port_to_another_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_USER", "operator")
    monkeypatch.setenv("SSH_CONNECTION", "198.51.100.7 50000 192.0.2.7 22")
    assert ssh_command(8000) == "ssh -N -L 8000:127.0.0.1:8000 operator@192.0.2.7"
