"""Finds a default deny in a project's Compose files that has not reached tulle.

``podman compose`` usually runs Docker Compose, and Podman's API for Docker drops a network's ``driver_opts``
(``CreateNetwork`` in its pkg/api/handlers/compat). The network would be open. Only the files show what the
user asked for. They are searched as text: a match only refuses a start, and the remedy is one more line.
"""

import os
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from textwrap import dedent

from tulle.host.system.foreign_files import read_text
from tulle.resources.labels import PROJECT

_PODMAN_COMPOSE = "io.podman.compose.project"
"""A label of podman-compose, which calls Podman's own command, and so keeps the options."""
_ROOTS = ("", "/proc/1/root")
"""Where the host's paths are. The daemon has its own /tmp under systemd, and its own root in a container."""
_DESCRIPTORS = ("/dev/fd/", "/dev/std", "/proc/")
"""Paths that meant an open file of Compose, as with ``-f <(...)``. Here they would mean the daemon's."""
_COMMENT = re.compile(r"(^|\s)#.*", re.MULTILINE)
_WORD = re.compile(
    r"""\b(labels|driver_opts)["']?\s*:|\btulle\.closed["']?\s*[:=](?![\s"']*false\b)""", re.IGNORECASE
)
_INCLUDE = re.compile(r"""(?:^|["'])include["']?\s*:(.*?)(?=^[^\s-]|\Z)""", re.MULTILINE | re.DOTALL)
"""The top-level section. The ``include`` of ``develop.watch`` is indented."""
_BETWEEN_PATHS = re.compile(r"""[\n,\[\]{}"']|(?<!\S)-\s|\b(?:path|env_file|project_directory)\s*:""")
MAX_FILES, MAX_SIZE = 200, 1 << 20
"""A project with more files, or more bytes in a file, counts as unreadable."""


def dropped(labels: Mapping[str, str]) -> int | None:
    """How many default-deny networks the files of a container's project ask for by option; 0 if they also
    ask by label, which Podman keeps. None if a file cannot be read. Blocking."""
    files, directory = labels.get(f"{PROJECT}.config_files"), labels.get(f"{PROJECT}.working_dir", "")
    if files is None or _PODMAN_COMPOSE in labels:
        return 0
    # Each path, with the directory to which its own includes are relative.
    pending = {_join(directory, path or "-"): directory for path in files.split(",")}
    seen, found = set[str](), Counter[str]()
    while pending:
        path, directory = pending.popitem()
        seen.add(path)
        if len(seen) > MAX_FILES or (text := _read(path)) is None:
            return None
        for name in _included(text):
            if (included := _join(directory, name)) not in seen:
                pending.setdefault(included, os.path.dirname(included))
        section = "driver_opts"  # also for an anchor at the top of the file
        for word in _WORD.finditer(text):
            if word[1]:
                section = word[1].lower()
            else:
                found[section] += 1
    return found["driver_opts"] if found["driver_opts"] > found["labels"] else 0


def _included(text: str) -> Iterator[str]:
    """All values under ``include``. Variables and URLs are no files, so they count as unreadable."""
    for section in _INCLUDE.findall(text):
        yield from filter(None, map(str.strip, _BETWEEN_PATHS.split(section)))


def _join(directory: str, path: str) -> str:
    return os.path.normpath(os.path.join(directory, path))


def _read(path: str) -> str | None:
    """The text without comments. None if the file is on a remote client, was removed, or is a pipe."""
    for root in _ROOTS if path.startswith("/") and not path.startswith(_DESCRIPTORS) else ():
        if os.path.isdir(root + path):  # the ``project_directory`` of an include
            return ""
        if os.path.isfile(root + path):
            try:
                text = read_text(root + path, limit=MAX_SIZE + 1)
            except OSError:
                continue
            if len(text.encode()) <= MAX_SIZE and "\0" not in text:  # UTF-16 has NUL bytes
                return dedent(_COMMENT.sub("", text.removeprefix("\ufeff")))
    return None
