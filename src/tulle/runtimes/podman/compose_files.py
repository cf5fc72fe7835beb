"""Finds a default deny in a project's Compose files that has not reached tulle.

``podman compose`` usually runs Docker Compose, and Podman's API for Docker drops a network's ``driver_opts``
(``CreateNetwork`` in its pkg/api/handlers/compat). The network would be open. Only the files show what the
user asked for. They are searched as text: a match only refuses a start, and the remedy is one more line.
"""

import os
import re
from collections import Counter
from collections.abc import Mapping

from tulle.host.dns.resolv_conf import read_text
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


def dropped(labels: Mapping[str, str]) -> int:
    """How many default-deny networks the files of a container's project ask for by option; 0 if they also
    ask by label, which Podman keeps. Blocking."""
    files = "" if _PODMAN_COMPOSE in labels else labels.get(f"{PROJECT}.config_files", "")
    found = Counter[str]()
    for path in filter(lambda path: path.startswith("/"), files.split(",")):
        section = "driver_opts"  # also for an anchor at the top of the file
        for word in _WORD.finditer(_COMMENT.sub("", _read(path))):
            if word[1]:
                section = word[1].lower()
            else:
                found[section] += 1
    return found["driver_opts"] if found["driver_opts"] > found["labels"] else 0


def _read(path: str) -> str:
    """Empty if the file is on a remote client, was removed, or is a pipe."""
    for root in () if path.startswith(_DESCRIPTORS) else _ROOTS:
        try:
            if os.path.isfile(root + path):
                return read_text(root + path)
        except OSError:
            continue
    return ""
