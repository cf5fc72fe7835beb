"""``weave launch`` and ``weave stop`` on a host whose service is running."""

from pathlib import Path
from typing import Any
from unittest.mock import call, create_autospec

import pytest

from tulle.api.client import Client
from tulle.cli.command_line import run
from tulle.cli.commands import lifecycle
from tulle.cli.program_name import WEAVE
from tulle.cli.service import service, service_settings, systemctl
from tulle.cli.service.service_options import LAUNCHED
from tulle.cli.session import Session
from tulle.cli.setup import launch, weave_service
from tulle.config.options import LaunchOptions
from tulle.errors import UserError


@pytest.fixture(autouse=True)
def client(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The API of the service's daemon."""
    client = create_autospec(Client, instance=True)
    router = {"Name": "a", "Encryption": True, "Port": 6783, "TrustedSubnets": []}
    client.get_json.return_value = {"Router": router, "Members": [], "IPAM": {}, "DNS": {}, "Warnings": []}
    monkeypatch.setattr(Session, "client", client)
    monkeypatch.setattr(service, "runs_daemon", lambda _: True)
    monkeypatch.setattr(service, "manages", lambda _: True)
    return client


def test_a_switch_that_is_set_to_false_replaces_a_stored_setting(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = {"TULLE_NO_DISCOVERY": "1", "TULLE_NO_DNS": "1"}
    start = create_autospec(weave_service._start)
    monkeypatch.setattr(weave_service, "_start", start)
    monkeypatch.setattr(service_settings, "variables", lambda: stored)
    monkeypatch.setattr(launch, "service_variables", lambda _: stored)
    monkeypatch.setattr(launch, "manages", lambda _: True)
    monkeypatch.setattr(launch, "add_password", lambda *_: None)
    assert run(WEAVE, ["launch", "--nodiscovery=false"]) == 0
    assert start.call_args.args[2] == {"TULLE_NO_DISCOVERY": None, LAUNCHED: None}


@pytest.mark.parametrize("error", [None, UserError("the daemon does not respond")], ids=["stops", "fails"])
def test_only_a_successful_stop_disables_the_service(
    client: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, error: UserError | None
) -> None:
    set_enabled = create_autospec(systemctl.set_enabled)
    monkeypatch.setattr(systemctl, "set_enabled", set_enabled)
    monkeypatch.setattr(systemctl, "AT_BOOT", tmp_path)
    monkeypatch.setattr(lifecycle, "wait_until_exited", lambda *_: None)
    client.post.side_effect = error
    assert run(WEAVE, ["stop"]) == (1 if error else 0)
    assert set_enabled.call_args_list == ([] if error else [call(False)])


def test_another_password_is_refused_before_any_change(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    start = create_autospec(weave_service._start)
    monkeypatch.setattr(
        service_settings, "variables", lambda: {"TULLE_PASSWORD": "old", LAUNCHED: "password"}
    )
    monkeypatch.setattr(weave_service, "_start", start)
    session, options = Session(WEAVE, state_dir=str(tmp_path)), LaunchOptions(password="new")

    with pytest.raises(UserError, match="another password, which is in /etc/default/tulle"):
        weave_service.launch_service(session, {"password": "new"}, options, at_boot=True)
    start.assert_not_called()

    (tmp_path / "password").write_text("new\n")  # as after `tulle cluster rotate`
    assert weave_service.launch_service(session, {"password": "new"}, options, at_boot=True)
