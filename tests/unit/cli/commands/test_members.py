"""``host revoke``, ``cluster owner-key`` and ``cluster encrypt``."""

import time
from contextlib import redirect_stdout
from pathlib import Path

import pytest

from tulle.api.client import Client
from tulle.cli.command_line import run
from tulle.cli.commands import lock
from tulle.cli.commands.members import _parse_time, _print_result
from tulle.cli.program_name import TULLE
from tulle.errors import UserError
from tulle.membership.owner_key import parse_owner_key


def test_a_time_can_be_typed_as_the_help_writes_it() -> None:
    assert time.time() - 7200 <= _parse_time("2h ago") <= time.time() - 7200


def test_encrypt_fails_if_the_daemon_does_not_return(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock, "RECONNECT_TIMEOUT", 0.1)
    with pytest.raises(UserError, match="has not restarted with encryption"):
        lock.wait_until_encrypted(Client(str(tmp_path / "tulle.sock")), 1)


@pytest.mark.usefixtures("daemon")
def test_a_full_disk_does_not_lose_the_only_owner_key(capsys: pytest.CaptureFixture[str]) -> None:
    with open("/dev/full", "w") as full, redirect_stdout(full):
        assert run(TULLE, ["cluster", "owner-key"]) == 1
    assert parse_owner_key(capsys.readouterr().err.splitlines()[1])


def test_revoke_prints_a_command_for_each_suspect(capsys: pytest.CaptureFixture[str]) -> None:
    response = {"password_file": "file", "outdated": [], "disconnected": [], "suspects": {"abcd-efgh": "h5"}}
    _print_result(response, as_json=False, revoked="h3")
    assert "\n  tulle host revoke abcd-efgh    # h5\n" in capsys.readouterr().out


def test_a_host_name_cannot_extend_the_command_for_a_suspect(capsys: pytest.CaptureFixture[str]) -> None:
    """An interactive zsh has no comments."""
    response = {"password_file": "file", "outdated": [], "disconnected": [], "suspects": {"abcd": "h5; id"}}
    _print_result(response, as_json=False, revoked="h3")
    assert "revoke abcd    # 'h5; id'\n" in capsys.readouterr().out
