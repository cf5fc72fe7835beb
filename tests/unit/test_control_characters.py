"""Text from labels, names and other hosts reaches no terminal or log with its control characters."""

import json
import logging
import subprocess

import pytest
from report.reports import recorded, with_problems

from tulle.cli import session
from tulle.cli.commands import trace
from tulle.control_characters import escape_line, escape_lines, is_printable, shell_word
from tulle.daemon.journald import JournalFormatter, formatter_for
from tulle.errors import UserError
from tulle.features.cluster_view.cluster_status import with_cluster
from tulle.features.cluster_view.host_view import HostView
from tulle.mesh.peer_summary import is_valid_nickname
from tulle.networks.network import check_name
from tulle.problems import Code, Problem
from tulle.report import tables
from tulle.report.schema import ProblemReport

pytestmark = pytest.mark.gate

FORGED = "x\x1b[2J\x1b]0;title\x07\x9b\r\nno problems\u202e"
ESCAPED = r"x\x1b[2J\x1b]0;title\x07\u009b\r\nno problems\u202e"


def test_only_control_characters_change() -> None:
    assert escape_line(FORGED) == escape_line(ESCAPED) == ESCAPED
    assert escape_lines("l\u00e4den \u2192 h2\n\tnext") == "l\u00e4den \u2192 h2\n\tnext"


def test_json_keeps_its_meaning() -> None:
    assert json.loads(escape_lines(json.dumps([FORGED + "\x7f"], ensure_ascii=False))) == [FORGED + "\x7f"]


def test_status_escapes_its_own_problems_and_those_of_other_hosts() -> None:
    report = with_problems(recorded("three-peers"), Problem(Code.SETTING_UNAPPLIED, FORGED, FORGED))
    assert report.problems[0].text == f"{ESCAPED}; {ESCAPED}"
    other = HostView(
        problem_reports=[ProblemReport(code=FORGED, severity="error", text=FORGED, facts=FORGED, remedy="")]
    )
    text = tables.status(with_cluster(report, {"02:00:00:00:00:02": other}, 0.0))
    assert f"h2: {ESCAPED} [{ESCAPED}]\n" in text


def test_commands_escape_what_they_print(capsys: pytest.CaptureFixture[str]) -> None:
    session.say_table([("NAME", "HOST"), (FORGED, "h1")])
    assert capsys.readouterr().out.splitlines()[1:] == [f"{ESCAPED}  h1"]
    session.say(FORGED)
    session.note(FORGED)
    assert list(capsys.readouterr()) == [ESCAPED.replace(r"\n", "\n") + "\n"] * 2
    step = {"place": "db", "detail": "", "status": "ok", "text": FORGED, "advice": FORGED}
    assert trace.table([step]) == f"db   {ESCAPED}\n\n * {ESCAPED}\n"


@pytest.mark.parametrize("formatter", [formatter_for(None), JournalFormatter()])
def test_a_log_message_is_one_line_and_its_traceback_is_escaped(formatter: logging.Formatter) -> None:
    error = ValueError(FORGED)
    record = logging.LogRecord("tulle", logging.ERROR, "", 1, "%s", (FORGED,), (ValueError, error, None))
    message, *traceback = formatter.format(record).split("\n")
    assert message.endswith(ESCAPED)
    assert traceback
    assert all(line.isprintable() for line in traceback)


def test_hosts_agree_on_printable_text_whatever_their_unicode_version() -> None:
    """The heart is from Unicode 15, the face from 17, and the last character is still unassigned."""
    for text in ("\U0001fa77", "\U0001faea", "\U0003fff0"):
        assert is_valid_nickname(text)
        check_name(text)
    assert not any(map(is_printable, ("\n", "\x7f", "\xa0", "\u200b", "\u202e", "\ud800", "\U000e0041")))


def test_all_that_python_can_print_is_printable() -> None:
    assert is_printable("".join(filter(str.isprintable, map(chr, range(0x110000)))))


def test_a_refusal_has_no_control_characters() -> None:
    """Docker prints it as it is."""
    assert str(UserError("its data is in /old\x1b[2J/shop")) == "its data is in /old\\x1b[2J/shop"


@pytest.mark.parametrize("name", ["h2", "Anna's NAS", "$(echo x)", "`echo x`", "a\x1b[2Jb\nc'\\ä", ""])
def test_a_shell_reads_a_name_in_a_remedy_as_it_was(name: str) -> None:
    word = shell_word(name)
    assert "`" not in word
    assert escape_line(word) == word
    printed = subprocess.run(["bash", "-c", f"printf '[%s]' {word}"], capture_output=True, check=True)
    assert printed.stdout.decode() == f"[{name}]"
