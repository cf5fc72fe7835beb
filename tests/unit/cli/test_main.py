"""The entry point as a process: names, speed of start, closed pipes and interrupts."""

import os
import subprocess
import sys
from pathlib import Path
from queue import SimpleQueue

import msgspec
import pytest
from report.reports import recorded, troubled

from tulle.cli import progress as waiting
from tulle.cli.main import main
from tulle.cli.program_name import TULLE, WEAVE, personality_of
from tulle.errors import UserError
from tulle.report.schema import PaxosReport, to_json


@pytest.mark.parametrize(
    ("program", "personality"),
    [
        ("tulle", TULLE),
        ("/usr/bin/weave", WEAVE),
        ("/opt/weave/bin/tulle", TULLE),
        ("", TULLE),
        ("x.py", TULLE),
    ],
)
def test_the_executables_name_selects_the_personality(program: str, personality: object) -> None:
    assert personality_of(program) is personality


def process(code: str, *words: str, **options: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(  # type: ignore[call-overload, no-any-return]
        [sys.executable, "-c", code, *words], capture_output=True, text=True, check=False, **options
    )


RUN = "from tulle.cli.main import main; main()"


def test_the_entry_point_runs_as_a_process(tmp_path: Path) -> None:
    got = process(RUN, "--socket", str(tmp_path / "none"), "status")
    assert (got.returncode, got.stdout) == (1, "")
    assert got.stderr.startswith("tulle: the daemon is not running")


def test_output_that_cannot_be_written(tmp_path: Path) -> None:
    """Closed, or on a full disk: one line says so, and no socket takes the place of the closed stream."""
    for redirection, expected in ((">&-", "standard output is closed"), (">/dev/full", "no space left")):
        command = f'exec "$0" -c "$1" completion bash {redirection}'
        got = subprocess.run(
            ["sh", "-c", command, sys.executable, RUN], capture_output=True, text=True, check=False
        )
        assert got.returncode == 1
        assert (got.stderr.count("\n"), expected in got.stderr) == (1, True), got.stderr


def test_the_status_of_a_check_needs_no_reader(tmp_path: Path) -> None:
    for redirection in (">&-", ">/dev/full", "| true"):
        command = f'set -o pipefail; "$0" -c "$1" --socket {tmp_path}/none status --check {redirection}'
        got = subprocess.run(["bash", "-c", command, sys.executable, RUN], capture_output=True, check=False)
        assert (got.returncode, got.stderr) == (2, b""), redirection


def test_errors_have_a_priority_in_the_journal(tmp_path: Path) -> None:
    log = tmp_path / "journal"
    with log.open("w") as stream:
        found = os.fstat(stream.fileno())
        for journal in (f"{found.st_dev}:{found.st_ino}", "1:1"):
            environment = os.environ | {"JOURNAL_STREAM": journal}
            words = [sys.executable, "-c", RUN, "launch", "--foreground", "--mtu", "none"]
            assert subprocess.run(words, stderr=stream, env=environment, check=False).returncode == 2
    first, second = log.read_text().splitlines()
    assert (first[:3], second[:6]) == ("<3>", "tulle ")


def test_arguments_that_are_not_valid_text(tmp_path: Path) -> None:
    got = subprocess.run([sys.executable, "-c", RUN, b"\xff\xfe"], capture_output=True, check=False)
    assert got.returncode == 2
    assert got.stderr.count(b"\n") == 1


def test_a_reader_that_goes_away_is_no_error() -> None:
    read, write = os.pipe()
    os.close(read)
    got = subprocess.run(
        [sys.executable, "-c", RUN, "help", "launch"], stdout=write, stderr=subprocess.PIPE, check=False
    )
    os.close(write)
    assert (got.returncode, got.stderr) == (1, b"")


@pytest.mark.parametrize("command", ["status", "host ls", "network ls", "port ls", "policy ls"])
def test_commands_import_few_modules(command: str) -> None:
    """No command imports what only a daemon needs; a test of time would fail on a busy machine instead."""
    code = (
        "import sys; from tulle.cli.command_line import run; from tulle.cli.program_name import TULLE\n"
        f"run(TULLE, ['--socket', '/nonexistent/x', *{command.split()}]); print(*sys.modules)"
    )
    heavy = {
        "aiohttp",
        "asyncio",
        "msgspec",
        "rich",
        "prometheus_client",
        "dns",
        "cryptography",
        "nacl",
    }
    loaded = set(process(code).stdout.split())
    assert "click" in loaded
    assert not loaded & heavy


def test_an_interrupt_while_the_process_starts_ends_quietly() -> None:
    code = """
import os, signal, sys
class Interrupting:
    def find_spec(self, name, *_):
        if name == "click":
            os.kill(os.getpid(), signal.SIGINT)
sys.meta_path.insert(0, Interrupting())
"""
    got = process(code + RUN, "status")
    assert (got.returncode, got.stdout, got.stderr) == (130, "", "")


def test_an_interrupt_ends_quietly(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupted(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("tulle.cli.click_commands.Cli.main", interrupted)
    monkeypatch.setattr(sys, "argv", ["tulle", "prime"])
    with pytest.raises(SystemExit) as caught:
        main()
    assert caught.value.code == 130
    assert capsys.readouterr().err == "tulle: interrupted\n"


def test_an_internal_error_is_one_line_with_a_hint_for_details(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(*_: object, **__: object) -> None:
        raise ZeroDivisionError("by\nzero")

    monkeypatch.setattr("tulle.cli.click_commands.Cli.main", broken)
    monkeypatch.setattr(sys, "argv", ["weave", "status"])
    with pytest.raises(SystemExit) as caught:
        main()
    assert caught.value.code == 1
    expected = "weave: internal error, ZeroDivisionError: by zero; set WEAVE_DEBUG=1 to see where\n"
    assert capsys.readouterr().err == expected
    monkeypatch.setenv("WEAVE_DEBUG", "1")
    with pytest.raises(SystemExit):
        main()
    assert "Traceback" in capsys.readouterr().err


class SlowClient:
    """Knows why things take long; ``text`` None: does not answer."""

    def __init__(self, text: str | None) -> None:
        self._text = text

    def get(self, *_: str) -> str:
        if self._text is None:
            raise UserError("nobody there")
        return self._text


def electing() -> str:
    """The report of a daemon that has met too few others to divide the range."""
    report = troubled()
    assert report.ipam is not None
    paxos = PaxosReport(elector=True, known_nodes=1, quorum=2)
    ipam = msgspec.structs.replace(report.ipam, entries=[], paxos=paxos)
    return to_json(msgspec.structs.replace(report, ipam=ipam)).decode()


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (
            electing(),
            ": no addresses can be allocated yet: 2 hosts must be connected first (now: 1); start the"
            " others, or run `tulle host connect ADDRESS` with one of them",
        ),
        (to_json(recorded("three-peers")).decode(), ""),
        ("nonsense", ""),
        (None, ""),
    ],
)
def test_long_waits_are_explained(monkeypatch: pytest.MonkeyPatch, text: str | None, reason: str) -> None:
    monkeypatch.setattr(waiting, "TIMEOUT", 0.0)
    told: SimpleQueue[str] = SimpleQueue()
    with waiting.explain_delay(SlowClient(text), "an address", told.put):  # type: ignore[arg-type]
        assert told.get() == f"still waiting for an address{reason}; `status` says more, Ctrl-C gives up"


def test_short_waits_are_not_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[str] = []
    with waiting.explain_delay(SlowClient(None), "an address", told.append):  # type: ignore[arg-type]
        pass
    assert told == []
