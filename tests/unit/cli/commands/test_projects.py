"""What the commands about claims ask and tell."""

import io
import sys
from collections.abc import Callable
from typing import Any
from unittest.mock import create_autospec

import pytest
from api.fake_daemon import FakeDaemon, FakeReports

from tulle.errors import UserError
from tulle.features.claims.commands import ClaimReport, ProjectCommands, Takeover
from tulle.resources.containers.record import ClaimKind

DB = ClaimReport(ClaimKind.DATA, "shop", "db", "h1", True, "the volume shop_data")


@pytest.mark.parametrize(
    ("options", "is_terminal", "empty", "answer", "moves"),
    [
        ([], True, ["db"], "n\n", False),
        ([], True, ["db"], "y\n", True),
        ([], True, [], "", True),
        (["--yes"], True, ["db"], "", True),
        ([], False, ["db"], "", True),
    ],
)
def test_claim_asks_before_an_empty_copy_replaces_a_running_service(
    tulle: Callable[..., Any],
    daemon: FakeDaemon,
    monkeypatch: pytest.MonkeyPatch,
    options: list[str],
    is_terminal: bool,
    empty: list[str],
    answer: str,
    moves: bool,
) -> None:
    claim = create_autospec(ProjectCommands, instance=True).claim
    claim.return_value = Takeover(True, [DB], empty=empty)
    monkeypatch.setattr(FakeReports, "claim", claim, raising=False)
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    for stream in sys.stdin, sys.stderr:
        monkeypatch.setattr(stream, "isatty", lambda: is_terminal, raising=False)
    got = tulle("project", "claim", "shop", "db", *options)
    previews = [call.args[-1] for call in claim.call_args_list]
    assert (got.status, False in previews) == (0 if moves else 1, moves)
    assert ("has no files here" in got.err) == bool(answer)


@pytest.mark.parametrize("command", ["host rm --force h3", "host revoke h3"])
def test_the_removal_of_a_host_lists_the_data_that_is_lost(
    tulle: Callable[..., Any], daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    lost = ClaimReport(ClaimKind.DATA, "shop", "a queue", "h3", False, "the volume shop_jobs", lost=True)
    monkeypatch.setattr(FakeReports, "reports", lambda _: [DB, lost])
    (warning,) = tulle(*command.split()).err.splitlines()
    assert "the data of a queue of shop (the volume shop_jobs) was on h3" in warning
    assert "`tulle project claim shop 'a queue'`" in warning


def test_a_host_is_removed_where_there_are_no_claims(
    tulle: Callable[..., Any], daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on a Kubernetes node."""
    missing = create_autospec(FakeReports.reports, side_effect=UserError("not found", 404))
    monkeypatch.setattr(FakeReports, "reports", missing)
    assert tulle("host", "rm", "--force", "h3").status == 0
