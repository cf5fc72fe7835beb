"""What ``trace`` prints: the hops, the failed ones marked, and last the verdict."""

from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner

from tulle.api.client import Client
from tulle.cli.commands.trace import trace
from tulle.cli.session import Session
from tulle.trace.facts import Found
from tulle.trace.missing import missing


def printed(reached: bool, statuses: str, *words: str) -> list[str]:
    steps = [
        {"place": place, "detail": "", "status": status, "text": "facts", "advice": "advice"}
        for place, status in zip(("web", "h1 → h3", "db"), statuses.split(), strict=True)
    ]
    session = Mock(Session, client=Mock(Client))
    session.client.get_json.return_value = {"reached": reached, "steps": steps}
    result = CliRunner().invoke(trace, ["web", *words], obj=session, standalone_mode=False)
    assert result.return_value == (0 if reached else 1)
    return result.output.splitlines()


@pytest.mark.parametrize(
    ("reached", "statuses", "words", "verdict"),
    [
        (True, "ok note ok", "db", "db is reachable from web."),
        (False, "ok ok problem", "db:2222", "db:2222 is unreachable from web: the trace failed at db."),
        (False, "ok problem unknown", "db --port 53 --udp",
         "UDP port 53 of db is unreachable from web: the trace failed at h1 → h3."),
        (True, "ok ok ok", "db:53/udp", "db:53/udp is reachable from web."),
        (True, "ok problem ok", "db", "db is reachable from web, but the trace failed at h1 → h3."),
        (False, "ok ok unknown", "db",
         "It is unknown whether db is reachable from web: the test is incomplete."),
    ],
)  # fmt: skip
def test_the_verdict_is_last(reached: bool, statuses: str, words: str, verdict: str) -> None:
    lines = printed(reached, statuses, *words.split())
    assert lines[-1] == verdict
    assert ["FAILED" in line for line in lines[:3]] == [status == "problem" for status in statuses.split()]


def test_an_external_address_is_not_called_unreachable() -> None:
    """No packet was sent to it."""
    session = Mock(Session, client=Mock(Client))
    session.client.get_json.return_value = msgspec.to_builtins(missing("192.0.2.1", Found(), []))
    result = CliRunner().invoke(trace, ["web", "192.0.2.1:443"], obj=session, standalone_mode=False)
    assert result.return_value == 1
    assert result.output.splitlines()[-1].startswith("It is unknown whether 192.0.2.1:443 is reachable")
