"""What ``join`` and ``host add`` say at their end."""

from unittest.mock import Mock

import pytest

from testlib.stand_ins import raising
from tulle.deploy import new_host_problems as module
from tulle.deploy.new_host_problems import new_host_problems
from tulle.errors import UserError

JOINING = {"Code": "not-joined", "Severity": "error", "Text": "not joined yet"}
FIREWALL = {"Code": "firewall-rule-blocks", "Severity": "warning", "Text": "a rule drops it"}


def test_problems_of_the_first_moments_are_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PAUSE", 0)
    reports = Mock(side_effect=[{"Problems": [JOINING, FIREWALL]}, {"Problems": [FIREWALL]}])
    assert new_host_problems(reports) == ["problem: a rule drops it [firewall-rule-blocks]"]
    monkeypatch.setattr(module, "TIMEOUT", 0)
    assert new_host_problems(lambda: {"Problems": [JOINING]}) == ["problem: not joined yet [not-joined]"]


def test_the_command_succeeds_without_a_report() -> None:
    assert new_host_problems(raising(UserError("no response"))) == [
        "note: cannot check for problems: no response"
    ]
