"""Clean up after a test run that died: a process of its own that outlives it.

It reads what was made, a line each (``engine NAME``, ``netns NAME``, ``mount PATH``, ``directory PATH``), and
removes all of it when its input ends, unless the last line is ``removed``. Everything named here was made by
that run; what is already gone is passed over.
"""

import os
import shutil
import subprocess
import sys

from lab.engines import remove_engine
from lab.namespace import Namespace
from lab.wait import SLOWNESS

_WATCH = """trap '' INT TERM HUP; made=$(cat); [ "${made##*\n}" = removed ] || printf %s "$made" | "$@" """
"""A shell does the waiting, because most labs end in good order, and Python starts slowly."""


class Reaper:
    """The run's end of it: tells the process what exists, and at the end removes everything."""

    def __init__(self) -> None:
        self._made: list[str] = []
        command = ["sh", "-c", _WATCH, "reaper", sys.executable, "-P", "-W", "error", __file__]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, text=True, start_new_session=True)

    def remember(self, kind: str, name: str) -> None:
        assert self._process.stdin
        self._made.append(f"{kind} {name}")
        self._process.stdin.write(f"{kind} {name}\n")
        self._process.stdin.flush()

    def finish(self) -> None:
        """Remove all that was remembered, and return when it is gone: images of engines take long."""
        if self._process.returncode is not None:
            return
        last_line = ""  # after Ctrl-C, the process removes the rest
        try:
            remove_all(self._made)
            last_line = "removed"
        finally:
            self._process.communicate(last_line, timeout=300 * SLOWNESS)


def remove(kind: str, name: str) -> None:
    if kind == "engine":
        remove_engine(name)
    elif kind == "netns":
        Namespace(name).delete()
    elif kind == "mount":
        subprocess.run(["umount", "--lazy", name], capture_output=True, check=False)
    elif kind == "directory":
        shutil.rmtree(name, ignore_errors=True)


def remove_all(lines: list[str]) -> None:
    made = [line.split(" ", 1) for line in lines]
    for kind in ("engine", "netns", "mount", "directory"):
        for found, name in made:
            if found == kind:
                remove(kind, name)


if __name__ == "__main__":
    os.chdir("/")
    remove_all(sys.stdin.read().splitlines())
