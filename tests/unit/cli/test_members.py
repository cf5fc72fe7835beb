"""``host revoke`` and ``cluster encrypt``."""

import time
from pathlib import Path

import pytest

from tulle.api.client import Client
from tulle.cli import lock
from tulle.cli.members import _parse_time
from tulle.errors import UserError


def test_a_time_can_be_typed_as_the_help_writes_it() -> None:
    assert time.time() - 7200 <= _parse_time("2h ago") <= time.time() - 7200


def test_encrypt_fails_if_the_daemon_does_not_return(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock, "RECONNECT_TIMEOUT", 0.1)
    with pytest.raises(UserError, match="has not restarted with encryption"):
        lock.wait_until_encrypted(Client(str(tmp_path / "tulle.sock")), 1)
