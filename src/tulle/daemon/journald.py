"""Formats the daemon's log lines. Control characters are escaped, and lines for journald get a priority."""

import logging
import os
from typing import TextIO

from tulle.control_characters import escape_line, escape_lines

PLAIN = "%(asctime)s %(levelname)s %(message)s"


def is_journal(stream: TextIO) -> bool:
    """Whether systemd connected this stream to the journal (see JOURNAL_STREAM in systemd.exec(5))."""
    try:
        found = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def with_priority(level: int, text: str) -> str:
    """The text with a syslog priority before each line, as journald expects it."""
    steps = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))
    priority = next((number for least, number in steps if level >= least), 7)
    return "\n".join(f"<{priority}>{line}" for line in text.splitlines())


class EscapingFormatter(logging.Formatter):
    """Keeps each message on one line, so that a name in it cannot forge another message."""

    def formatMessage(self, record: logging.LogRecord) -> str:
        return escape_line(super().formatMessage(record))

    def format(self, record: logging.LogRecord) -> str:
        """Also escape the traceback, if there is one, but keep its line breaks."""
        return escape_lines(super().format(record))


class JournalFormatter(EscapingFormatter):
    """Leaves out the time, which the journal adds itself."""

    def format(self, record: logging.LogRecord) -> str:
        """Put the priority before each line, including the lines of a traceback."""
        return with_priority(record.levelno, super().format(record))


def formatter_for(stream: TextIO | None) -> logging.Formatter:
    """The formatter for log lines on this stream. Pass None for a log file."""
    journal = stream is not None and is_journal(stream)
    return JournalFormatter("%(message)s") if journal else EscapingFormatter(PLAIN)
