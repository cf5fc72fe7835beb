"""A ``cluster leave`` that the daemon refuses changes nothing."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from tulle.api.client import Refused
from tulle.cli.commands import lifecycle
from tulle.cli.session import Session
from tulle.host.state.safeguards import departure_file


@pytest.mark.parametrize("has_left_before", [False, True])
def test_the_departure_file_is_as_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_left_before: bool
) -> None:
    (tmp_path / "password").touch()
    departure = departure_file(str(tmp_path))
    if has_left_before:
        departure.touch()
    refusal = Refused("no other host can take over the addresses", 409)
    monkeypatch.setattr(lifecycle, "service", Mock(manages=lambda _: False))
    monkeypatch.setattr(lifecycle, "service_settings", Mock(has_password=lambda **_: False))
    monkeypatch.setattr(lifecycle, "_leave", Mock(side_effect=refusal))
    session = Mock(Session, state_dir=str(tmp_path), socket=str(tmp_path / "socket"), service_flags={})

    assert CliRunner().invoke(lifecycle.leave, obj=session).exception is refusal
    assert departure.exists() == has_left_before
