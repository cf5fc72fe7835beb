"""The systemd unit with the rules for docker_gwbridge."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from testlib.problem_codes import provoked_alone
from testlib.stand_ins import UNUSED
from tulle.host.concurrency import failures
from tulle.host.firewall import gwbridge_isolation
from tulle.problems import Code


def test_status_reports_a_unit_that_cannot_be_written(monkeypatch: pytest.MonkeyPatch) -> None:
    failures.clear()
    install = Mock(side_effect=[OSError("Read-only file system"), None])
    monkeypatch.setattr(gwbridge_isolation, "BOOT_RULES", SimpleNamespace(install=install))
    gwbridge_isolation._load_at_boot([UNUSED])
    assert "make /etc/systemd/system writable" in provoked_alone(
        Code.SAFEGUARD_UNWRITABLE, failures.problems()
    )
    gwbridge_isolation._load_at_boot([UNUSED])
    assert not failures.problems()
