"""The stored options that the running daemon does not use yet."""

from pathlib import Path

import pytest

from testlib.stand_ins import UNUSED
from tulle.cli.service import service_settings, systemctl


@pytest.mark.parametrize(
    ("in_use", "stored", "pending"),
    [
        ({}, "TULLE_MTU=1300", ["mtu"]),
        ({}, "TULLE_PORT=6783", []),
        # The daemon may have inherited the other value from its cluster.
        ({}, "TULLE_WEAVE_NET_PEERS=refuse", ["weave_net_peers"]),
        ({"TULLE_CONTAINER_IPV6": "on-request"}, "", ["container_ipv6"]),
        ({"TULLE_WEAVE_NET_PEERS": "refuse"}, "TULLE_WEAVE_NET_PEERS=refuse\nTULLE_MTU=1300", ["mtu"]),
    ],
)
def test_an_edit_is_pending_if_it_may_change_the_daemon(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, in_use: dict[str, str], stored: str, pending: list[str]
) -> None:
    (file := tmp_path / "tulle").write_text(f"{stored}\n")
    monkeypatch.setattr(service_settings, "SETTINGS", file)
    monkeypatch.setattr(service_settings, "variables_in_use", lambda _session: in_use)
    monkeypatch.setattr(systemctl, "properties", lambda _name: {"EnvironmentFiles": f"{file} (optional)"})
    assert service_settings.pending_options(UNUSED) == pending
