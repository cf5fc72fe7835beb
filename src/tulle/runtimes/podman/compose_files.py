"""Detects that Podman has dropped the default-deny option of a network in a project's Compose files.

``podman compose`` usually runs Docker Compose, and Podman's Docker-compatible API drops a network's
``driver_opts`` (``CreateNetwork`` in its pkg/api/handlers/compat). tulle would then create the network
without default deny, and only the Compose files show what the user asked for. Podman keeps a network's
labels, so the user can give the setting as a label too.

Most projects have neither the option nor an ``include``. Their files are only searched as text, because
PyYAML is slow to import and to run, and refuses a few files that Compose accepts.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from tulle.host.system.foreign_files import read_text
from tulle.networks.options import CLOSED, is_default_deny
from tulle.resources.labels import PROJECT

if TYPE_CHECKING:
    from tulle.runtimes.podman.compose_yaml import NetworkDefinition

_PODMAN_COMPOSE = "io.podman.compose.project"
"""A label of podman-compose, which calls Podman's own command, and so keeps the options."""
_ROOTS = ("", "/proc/1/root")
"""Where the host's paths are. The daemon has its own /tmp under systemd, and its own root in a container."""
_DESCRIPTORS = ("/dev/fd/", "/dev/std", "/proc/")
"""Paths of Compose's own file descriptors, as with ``-f <(...)``. Here they would open the daemon's files."""
_INCLUDE = re.compile(r"""\binclude["']?\s*:""")
MAX_FILES = 200  # a project with more files is treated as unreadable
MAX_SIZE = 1 << 20  # likewise for the bytes in a file


def dropped(labels: Mapping[str, str]) -> int | None:
    """Check the Compose files of the container with these labels. Blocking.

    The result becomes ``ContainerInfo.dropped_default_deny``:

    - 0: nothing was dropped.
    - A positive number: some network has default deny only as an option. This is the number of all
      default-deny networks in the files, which ``features/policy/status.py`` compares with those that exist.
      A Docker host, which keeps the option, may have created them.
    - None: a file cannot be read.
    """
    # Compose labels each container with the paths of its files, separated by commas.
    files, directory = labels.get(f"{PROJECT}.config_files"), labels.get(f"{PROJECT}.working_dir", "")
    if files is None or _PODMAN_COMPOSE in labels:
        return 0
    try:
        texts = _project_texts([_join(directory, path or "-") for path in files.split(",")], directory)
        return _count_dropped(texts) if any(CLOSED in text for text in texts) else 0
    except ValueError:
        return None


def _project_texts(paths: Iterable[str], directory: str) -> list[str]:
    """The texts of these files, and of all that they include. Raises ValueError if one cannot be read."""
    pending = dict.fromkeys(paths, directory)  # each with the directory to which its includes are relative
    texts: dict[str, str] = {}
    while pending:
        path, directory = pending.popitem()
        if len(texts) >= MAX_FILES or (text := _read(path)) is None:
            raise ValueError(f"{path} cannot be read")
        texts[path] = text
        if _INCLUDE.search(text):
            pending |= {file: base for file, base in _included(text, directory) if file not in texts}
    return list(texts.values())


def _included(text: str, directory: str) -> Iterator[tuple[str, str]]:
    """Each included file, with its project directory. A path with a variable, or a URL, cannot be read."""
    from tulle.runtimes.podman.compose_yaml import parse

    includes, _ = parse(text)
    for include in includes:
        paths = [_join(directory, path) for path in include.paths]  # the first gives the default directory
        for path in paths:
            yield path, _join(directory, include.project_directory or os.path.dirname(paths[0]))


def _count_dropped(texts: Iterable[str]) -> int:
    """The number of default-deny networks; 0 if each one that has the option also has the label."""
    from tulle.runtimes.podman.compose_yaml import parse

    networks: list[NetworkDefinition] = []  # a network appears once for each file that defines it
    for text in texts:
        _, defined = parse(text)
        networks += defined
    option_values: dict[str, set[str]] = {}  # of the default-deny option, by network name
    for network in networks:
        if is_default_deny(network.options):  # a variable counts as true, so that it fails closed
            option_values.setdefault(network.name, set()).add(network.options[CLOSED])
    by_option, by_label = option_values.keys(), _denying_by_label(networks, option_values)
    return 0 if by_option <= by_label else len(by_option | by_label)


def _denying_by_label(
    networks: Iterable[NetworkDefinition], option_values: Mapping[str, set[str]]
) -> set[str]:
    """The networks that certainly have default deny as a label.

    The order of the files is ignored, so a label applies only if no file overrides it. ``option_values``: the
    texts that enable the default-deny option, by network name.
    """
    labelled, overridden = set[str](), set[str]()
    for network in networks:
        label = network.labels.get(CLOSED)
        # A label with a variable may be false, unless the option has the very same text.
        is_unknown = label is not None and "$" in label and option_values.get(network.name) != {label}
        if is_default_deny(network.labels) and not is_unknown:
            labelled.add(network.name)
        elif label is not None or network.replaces_labels:
            overridden.add(network.name)
    return labelled - overridden


def _join(directory: str, path: str) -> str:
    return os.path.normpath(os.path.join(directory, path))


def _read(path: str) -> str | None:
    """The text of a file; None if it cannot be read, for example on a remote client, or if it is a pipe."""
    if not path.startswith("/") or path.startswith(_DESCRIPTORS):
        return None
    for root in _ROOTS:
        if os.path.isfile(root + path):
            try:
                text = read_text(root + path, limit=MAX_SIZE + 1)
            except OSError:
                continue
            if len(text.encode()) <= MAX_SIZE and "\0" not in text:  # UTF-16 has NUL bytes
                return text
    return None
