"""Tells the systemd unit files that tulle has written from an administrator's unit files.

Both kinds are in /etc/systemd/system, and tulle never replaces or removes an administrator's. A unit that
tulle writes begins with a line that has the checksum of the rest, so an edit makes it the administrator's.
"""

import os
import re
import zlib
from collections.abc import Iterable
from pathlib import Path

_HEADER = b"# Written by tulle, which leaves this file alone once it is edited. Checksum: "
_LAUNCH = re.compile(rb"^ExecStart=(/\S+/(?:tulle|weave)) launch ", re.MULTILINE)


def with_checksum(unit: bytes) -> bytes:
    """The content of the file for this unit."""
    return b"%s%08x\n%s" % (_HEADER, zlib.crc32(unit), unit)


def replaceable(directory: Path, names: Iterable[str], packaged: Path) -> list[str]:
    """The units that tulle may write: those that are missing, or unchanged since tulle wrote them.

    ``packaged``: the path of the executable in tulle's package.
    """
    is_legacy = _is_legacy(_content(directory / "tulle.service"), packaged)
    return [name for name in sorted(names) if _is_replaceable(directory / name, is_legacy)]


def _is_replaceable(file: Path, is_legacy: bool) -> bool:
    content = _content(file)
    if not content:
        return not os.path.lexists(file)  # if it exists, it is a link or empty, as when the unit is masked
    return is_legacy or content == with_checksum(content.partition(b"\n")[2])


def _is_legacy(service: bytes, packaged: Path) -> bool:
    """Whether tulle 0.11 or older wrote this tulle.service. Those releases added no checksum.

    The package never wrote units, so a unit that starts the package's executable is an administrator's.
    """
    match = _LAUNCH.search(service)
    if match is None or _HEADER in service:
        return False
    return os.path.realpath(match[1]) != bytes(packaged)


def _content(file: Path) -> bytes:
    return file.read_bytes() if file.is_file() and not file.is_symlink() else b""
