"""Finds a default deny in a project's Compose files that has not reached tulle.

``podman compose`` usually runs Docker Compose, and Podman's API for Docker drops a network's ``driver_opts``
(``CreateNetwork`` in its pkg/api/handlers/compat). The network would be open. Only the files show what the
user asked for.
"""

import os
from collections.abc import Iterator, Mapping
from typing import Any

from tulle.host.system.foreign_files import read_text
from tulle.networks.options import CLOSED
from tulle.resources.labels import PROJECT

_PODMAN_COMPOSE = "io.podman.compose.project"
"""A label of podman-compose, which calls Podman's own command, and so keeps the options."""
_ROOTS = ("", "/proc/1/root")
"""Where the host's paths are. The daemon has its own /tmp under systemd, and its own root in a container."""
_DESCRIPTORS = ("/dev/fd/", "/dev/std", "/proc/")
"""Paths that meant an open file of Compose, as with ``-f <(...)``. Here they would mean the daemon's."""
MAX_FILES, MAX_SIZE = 200, 1 << 20
"""A project with more files, or more bytes in a file, counts as unreadable."""


def dropped(labels: Mapping[str, str]) -> int | None:
    """How many default-deny networks the files of a container's project ask for; 0 if each has the label,
    which Podman keeps. None if a file cannot be read. Blocking."""
    files, directory = labels.get(f"{PROJECT}.config_files"), labels.get(f"{PROJECT}.working_dir", "")
    if files is None or _PODMAN_COMPOSE in labels:
        return 0
    # Each path, with the directory to which its own includes are relative.
    pending = {_join(directory, path or "-"): directory for path in files.split(",")}
    seen, by_option, by_label = set[str](), set[str](), set[str]()
    while pending:
        path, directory = pending.popitem()
        seen.add(path)
        if len(seen) > MAX_FILES or (text := _read(path)) is None or (documents := _parse(text)) is None:
            return None
        for document in documents:
            pending |= {file: base for file, base in _included(document, directory) if file not in seen}
            by_option.update(_default_deny_networks(document, "driver_opts"))
            by_label.update(_default_deny_networks(document, "labels"))
    return 0 if by_option <= by_label else len(by_option | by_label)


def _default_deny_networks(document: Mapping[str, Any], section: str) -> Iterator[str]:
    """The networks that set ``CLOSED`` in this section. A variable may be true, so only "false" is not."""
    for name, network in _mapping(document.get("networks")).items():
        if str(_mapping(_mapping(network).get(section)).get(CLOSED, "false")).lower() != "false":
            yield name


def _included(document: Mapping[str, Any], directory: str) -> Iterator[tuple[str, str]]:
    """Each included file, with its project directory. Variables and URLs are no files, so are unreadable."""
    for item in _items(document.get("include")):
        entry = {"path": item} if isinstance(item, str) else _mapping(item)
        paths = [_join(directory, str(path)) for path in _items(entry.get("path"))]
        for path in paths:
            yield path, _join(directory, str(entry.get("project_directory") or os.path.dirname(paths[0])))


def _items(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value] if value else []


def _mapping(value: Any) -> dict[str, Any]:
    """A mapping with its merge key ``<<`` resolved, or a list of ``KEY=VALUE`` as a mapping."""
    if not isinstance(value, dict):
        return dict(item.partition("=")[::2] for item in _items(value) if isinstance(item, str))
    merged: dict[str, Any] = {}
    for other in reversed(_items(value.get("<<"))):
        merged |= _mapping(other)
    return merged | {key: item for key, item in value.items() if key != "<<"}


def _parse(text: str) -> list[dict[str, Any]] | None:
    """The YAML documents that can matter, with all scalars as text. None if the text is not valid."""
    if CLOSED not in text and "include" not in text:  # saves most starts the import and the slow parser
        return []
    import yaml

    try:  # unlike Compose, PyYAML refuses tabs between tokens (``scan_to_next_token`` in its scanner.py)
        return [_mapping(document) for document in yaml.load_all(text.replace("\t", " "), yaml.BaseLoader)]
    except yaml.YAMLError, RecursionError:
        return None


def _join(directory: str, path: str) -> str:
    return os.path.normpath(os.path.join(directory, path))


def _read(path: str) -> str | None:
    """None if the file is on a remote client, was removed, or is a pipe."""
    for root in _ROOTS if path.startswith("/") and not path.startswith(_DESCRIPTORS) else ():
        if os.path.isfile(root + path):
            try:
                text = read_text(root + path, limit=MAX_SIZE + 1)
            except OSError:
                continue
            if len(text.encode()) <= MAX_SIZE and "\0" not in text:  # UTF-16 has NUL bytes
                return text
    return None
