"""A ``cluster leave`` or ``weave stop`` that the daemon or the user refuses changes nothing."""

import io
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, create_autospec

import msgspec
import pytest
from api.fake_daemon import FakeDaemon, FakeReports
from click.testing import CliRunner

from cli.conftest import Run
from testlib.stand_ins import raising
from tulle.api.client import Client, Refused
from tulle.cli.commands import lifecycle
from tulle.cli.program_name import TULLE, WEAVE
from tulle.cli.service import service, systemctl
from tulle.cli.session import Session
from tulle.features.claims.commands import ClaimReport
from tulle.report.schema import ContainerReport
from tulle.resources.containers.record import ClaimKind


def test_the_service_still_starts_at_boot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refusal = Refused("no other host can take over the addresses", 409)
    monkeypatch.setattr(lifecycle, "service", Mock(manages=lambda _: True))
    monkeypatch.setattr(lifecycle, "service_settings", SimpleNamespace(has_password=lambda **_: False))
    monkeypatch.setattr(lifecycle, "systemctl", fake_systemctl := Mock(AT_BOOT=tmp_path))
    monkeypatch.setattr(lifecycle, "_leave", raising(refusal))
    session = Mock(Session, state_dir=str(tmp_path), socket=str(tmp_path / "socket"), service_flags={})

    assert CliRunner().invoke(lifecycle.leave, ["--yes"], obj=session).exception is refusal
    assert [call.args for call in fake_systemctl.set_enabled.mock_calls] == [(False,), (True,)]


def test_a_failed_weave_stop_keeps_the_start_at_boot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "manages", lambda _: True)
    monkeypatch.setattr(systemctl, "AT_BOOT", tmp_path)
    monkeypatch.setattr(systemctl, "set_enabled", set_enabled := create_autospec(systemctl.set_enabled))
    client = create_autospec(Client, instance=True)
    client.post.side_effect = refusal = Refused("only root may do that", 403)
    session = Mock(Session, personality=WEAVE, client=client)

    assert CliRunner().invoke(lifecycle.stop, obj=session).exception is refusal
    set_enabled.assert_not_called()


@pytest.mark.parametrize(
    ("line", "container", "answer", "leaves"),
    [
        ("tulle cluster leave", "netns:web", "\n", False),
        ("tulle cluster leave --force", "netns:web", "n\n", False),
        ("tulle cluster leave", "netns:web", "y\n", True),
        ("tulle cluster leave --yes", "netns:web", "", True),
        ("tulle cluster leave", "weave:expose", "", True),
        ("weave reset", "netns:web", "", True),
    ],
)
def test_on_a_terminal_it_asks_if_containers_are_connected(
    tulle: Run,
    daemon: FakeDaemon,
    monkeypatch: pytest.MonkeyPatch,
    line: str,
    container: str,
    answer: str,
    leaves: bool,
) -> None:
    daemon.current = msgspec.structs.replace(
        daemon.current, containers=[ContainerReport(container=container)]
    )
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    for stream in sys.stdin, sys.stderr:
        monkeypatch.setattr(stream, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(lifecycle, "_leave", left := Mock())
    program, *words = line.split()
    got = tulle(*words, personality=WEAVE if program == "weave" else TULLE)
    assert (got.status, left.called) == (0 if leaves else 1, leaves)
    assert ("would lose their network: netns:web" in got.err) == bool(answer)


@pytest.mark.parametrize(("option", "leaves"), [("--force", False), ("--yes", True)])
def test_it_lists_the_data_that_other_hosts_would_lose_before_it_asks(
    tulle: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, option: str, leaves: bool
) -> None:
    daemon.current = msgspec.structs.replace(daemon.current, containers=[])
    needed = ClaimReport(ClaimKind.DATA, "shop", "db", "h1", True, "the volume shop_data", needed=True)
    only_here = ClaimReport(ClaimKind.DATA, "blog", "db", "h1", True, "the volume blog_data")
    monkeypatch.setattr(FakeReports, "reports", lambda _: [needed, only_here])
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    for stream in sys.stdin, sys.stderr:
        monkeypatch.setattr(stream, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(lifecycle, "_leave", left := create_autospec(lifecycle._leave))
    errors = tulle("cluster", "leave", option).err
    assert left.called is leaves
    assert "the data of db of shop (the volume shop_data) leaves the cluster" in errors
    assert errors.split("`")[1] == "tulle project move shop db SSH_TARGET"
    assert "blog" not in errors
