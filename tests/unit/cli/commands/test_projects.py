"""What the commands about claims ask and tell."""

import io
import sys
from collections.abc import Callable
from typing import Any
from unittest.mock import create_autospec

import pytest
from api.fake_daemon import FakeDaemon, FakeReports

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


def test_host_rm_lists_the_data_that_is_lost(
    tulle: Callable[..., Any], daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost = ClaimReport(ClaimKind.DATA, "shop", "queue", "h3", False, "the volume shop_jobs", lost=True)
    monkeypatch.setattr(FakeReports, "reports", lambda _: [DB, lost])
    (warning,) = tulle("host", "rm", "--force", "h3").err.splitlines()
    assert "the data of queue of shop (the volume shop_jobs) was on h3" in warning
