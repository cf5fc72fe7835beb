"""Collects a new host's problems, which ``join`` and ``host add`` print when they have finished."""

import time
from collections.abc import Callable
from typing import Any

from tulle.errors import UserError
from tulle.problems import Code

TIMEOUT, PAUSE = 5.0, 0.3
"""Seconds to wait for the problems in ``_WHILE_CONNECTING`` to end, and seconds between two reports."""

_WHILE_CONNECTING = {
    str(code)
    for code in (
        Code.CONNECTION_DOWN,
        Code.HOST_UNREACHABLE,
        Code.IPAM_BOOTSTRAP_PENDING,
        Code.MEMBER_OUTDATED,
        Code.NOT_JOINED,
        Code.PATH_BLOCKED,
        Code.TRANSPORT_DEGRADED,
    )
}
"""What a healthy host may report until it has met all the others."""


def new_host_problems(read_report: Callable[[], Any]) -> list[str]:
    """A line for each problem in the host's JSON report.

    The host has already joined, so a report that cannot be read gives a note instead of an error.
    """
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            problems = read_report()["Problems"]
        except UserError as error:
            return [f"note: cannot check for problems: {error}"]
        if time.monotonic() > deadline or not any(each["Code"] in _WHILE_CONNECTING for each in problems):
            return [
                f"{'note' if each['Severity'] == 'info' else 'problem'}: {each['Text']} [{each['Code']}]"
                for each in problems
            ]
        time.sleep(PAUSE)
