"""``weave launch`` on a host whose service is running."""

from pathlib import Path
from unittest.mock import create_autospec

import pytest

from tulle.api.client import Client
from tulle.cli.program_name import WEAVE
from tulle.cli.service import service, service_settings
from tulle.cli.service.service_options import LAUNCHED
from tulle.cli.session import Session
from tulle.cli.setup import weave_service
from tulle.config.options import LaunchOptions
from tulle.errors import UserError


def test_another_password_is_refused_before_any_change(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    client = create_autospec(Client, instance=True)
    router = {"Name": "a", "Encryption": True, "Port": 6783, "TrustedSubnets": []}
    client.get_json.return_value = {"Router": router, "Members": [], "IPAM": {}, "DNS": {}, "Warnings": []}
    start = create_autospec(weave_service._start)
    monkeypatch.setattr(Session, "client", client)
    monkeypatch.setattr(service, "runs_daemon", lambda _: True)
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
