"""Runs ``tulle project move`` with a shell command at one of its steps. Only tulle must be importable.

    python interrupted_move.py STEP COMMAND ARGUMENT...

STEP is a method of ``MoveHost``, or "archive" for the middle of the copy. COMMAND runs just before the first
such step. "kill -9 $PPID" kills the move there.
"""

import os
import sys
from collections.abc import Callable, Iterator
from typing import Any

from tulle.cli.main import main
from tulle.cli.project.remote import RemoteSide, Side

BEFORE_CLAIM = "stop", "archive", "staged_digests", "install", "write_journal", "claim"
AFTER_CLAIM = "journal", "write_journal", "start", "remove_containers", "write_journal"
"""With these kills in this order, a repeated move is killed between each two steps that change something."""
KILL = "kill -9 $PPID"


def interrupt(step: str, command: str) -> None:
    pending = {step}

    def reached(point: str) -> None:
        if point in pending:
            pending.clear()
            os.system(command)

    def calling(call: Callable[..., Any]) -> Callable[..., Any]:
        return lambda side, method, *arguments: reached(method.__name__) or call(side, method, *arguments)

    def sending(send: Callable[..., Iterator[bytes]]) -> Callable[..., Iterator[bytes]]:
        def blocks(side: Side, index: int) -> Iterator[bytes]:
            for block in send(side, index):
                yield block
                reached("archive")

        return blocks

    for kind in (Side, RemoteSide):
        kind.call, kind.send = calling(kind.call), sending(kind.send)


if __name__ == "__main__":
    interrupt(*sys.argv[1:3])
    sys.argv = ["tulle", "project", "move", *sys.argv[3:]]
    main()
