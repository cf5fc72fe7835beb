"""Log lines as journald wants them, and the systemd unit that goes with them."""

import logging
import re
from pathlib import Path

from tulle.cli.command_line import MISUSED
from tulle.daemon.journald import JournalFormatter

UNIT = Path(__file__).parents[3] / "src" / "tulle" / "systemd" / "tulle.service"


def test_each_line_has_the_priority_of_its_level() -> None:
    form = JournalFormatter("%(message)s")
    levels = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3}
    for level, priority in levels.items():
        record = logging.LogRecord("tulle", level, "", 0, "one", (), None)
        record.exc_text = "two"
        assert form.format(record) == f"<{priority}>one\n<{priority}>two"


def test_systemd_does_not_repeat_a_launch_with_a_wrong_option() -> None:
    (statuses,) = re.findall(r"^RestartPreventExitStatus=(.*)$", UNIT.read_text(), re.MULTILINE)
    assert str(MISUSED) in statuses.split()
