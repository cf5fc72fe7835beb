"""Notices when a directory that no container uses is deleted, or gets its first file.

Either event can end or begin a claim, but no engine reports it for a bind mount or a restored backup. So this
polls. inotify would not see below the top directory, and would need a descriptor in each of the daemon's
views of the file system.
"""

import asyncio
from collections.abc import Callable, Mapping
from itertools import islice

from tulle.host.concurrency.checks import Check
from tulle.host.containers.local_data import has_files, is_present

FIRST_POLL, LAST_POLL = 0.1, 2.0
"""Seconds between two polls: right after a change, and at rest. The first polls are quick, because
`down --volumes` deletes the volumes soon after the containers, and an `up` on another host may follow."""
POLLED_AT_ONCE = 8
"""Each poll covers this many of the most recently changed projects, and as many others in rotation. So an
idle host's cost does not grow with the number of projects."""

Expected = Mapping[str, bool | None]
"""What each directory was like, by path. True: it had files. False: it had none. None: it was missing."""


class Watch:
    """Calls ``changed`` with a project whose directories are no longer as expected."""

    def __init__(self, changed: Callable[[str], None]) -> None:
        self._changed = changed
        self._expected: dict[str, Expected] = {}  # the latest project is last
        self._turn = 0  # the position in ``_expected`` that the rotation has reached
        self._pause = FIRST_POLL
        self.check = Check("the data of stopped services", self._poll)

    def expect(self, project: str, expected: Expected) -> None:
        """Set the directories to watch for a project; without any, stop watching it."""
        if self._expected.get(project, {}) == expected:
            return
        self._expected.pop(project, None)
        if expected:
            self._expected[project], self._pause = expected, FIRST_POLL
            self.check.request()

    async def _poll(self) -> float | None:
        """Returns the seconds until ``check`` calls this again; None: not before the next request."""
        if not self._expected:
            return None
        next_turn = self._turn + POLLED_AT_ONCE
        self._turn = next_turn if next_turn < len(self._expected) else 0
        polled = dict(islice(reversed(self._expected.items()), POLLED_AT_ONCE))  # the most recently changed
        polled.update(islice(self._expected.items(), self._turn, self._turn + POLLED_AT_ONCE))
        differing = await asyncio.to_thread(lambda: [name for name in polled if _differs(polled[name])])
        for project in differing:
            self._changed(project)
        pause, self._pause = self._pause, min(1.5 * self._pause, LAST_POLL)
        return pause


def _differs(expected: Expected) -> bool:
    """Whether a directory has appeared, has vanished, or was empty and has files now. Blocking."""
    return any(
        is_present(path) != (had_files is not None) or (had_files is False and has_files(path))
        for path, had_files in expected.items()
    )
