"""A resource shortage is logged in one line, and a bug with its traceback."""

import asyncio
import errno
import logging

import pytest

from tulle.daemon.main import _log_problem


async def test_a_shortage_logs_one_line_and_a_bug_its_traceback(caplog: pytest.LogCaptureFixture) -> None:
    loop = asyncio.get_running_loop()
    accepting = {"message": "socket.accept() out of system resource"}
    _log_problem(loop, accepting | {"exception": OSError(errno.EMFILE, "Too many open files")})
    _log_problem(loop, {"message": "a callback failed", "exception": ZeroDivisionError("by zero")})
    shortage, mistake = caplog.records
    assert shortage.getMessage().startswith(
        "socket.accept() out of system resource: this process may open no"
    )
    assert (shortage.exc_info, shortage.levelno) == (None, logging.ERROR)
    assert mistake.exc_info
