"""Reports the entries that appear in a directory or disappear from it, with inotify(7)."""

import os
import struct
from collections.abc import Iterator
from pathlib import Path

from tulle.host.system.system_calls import call_libc

_IN_CREATE, _IN_DELETE = 0x100, 0x200
_HEADER = struct.Struct("iIII")  # struct inotify_event: watch, mask, cookie, and the length of the name


class DirectoryWatch:
    """Watches one directory. Call ``changes`` when ``descriptor`` becomes readable. Raises OSError."""

    def __init__(self, directory: Path) -> None:
        self.descriptor = call_libc("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            call_libc("inotify_add_watch", self.descriptor, bytes(directory), _IN_CREATE | _IN_DELETE)
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        os.close(self.descriptor)

    def changes(self) -> Iterator[tuple[str, bool]]:
        """The name of each changed entry since the last call, and whether it was created. Never blocks."""
        while True:
            try:
                events = os.read(self.descriptor, 65536)
            except BlockingIOError:
                return
            offset = 0
            while offset < len(events):
                _, mask, _, length = _HEADER.unpack_from(events, offset)
                offset += _HEADER.size + length
                if mask & (_IN_CREATE | _IN_DELETE):
                    yield os.fsdecode(events[offset - length : offset].rstrip(b"\0")), bool(mask & _IN_CREATE)
