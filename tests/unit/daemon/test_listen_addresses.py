"""Which missing addresses keep the daemon from starting."""

import pytest

from tulle.config.options import LaunchOptions
from tulle.daemon import listen_addresses
from tulle.errors import UserError
from tulle.host.state.store import Record


def test_an_upgrade_accepts_a_missing_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listen_addresses, "is_own_address", lambda _: False)
    options = LaunchOptions(host="192.0.2.1")
    listen_addresses.refuse_mistyped_addresses(options, [Record("daemon", "targets", b"[]")])
    with pytest.raises(UserError, match="--host"):
        listen_addresses.refuse_mistyped_addresses(options, [])
