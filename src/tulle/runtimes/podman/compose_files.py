"""Finds a default deny in a project's Compose files that has not reached tulle.

``podman compose`` usually runs Docker Compose, and Podman's API for Docker drops a network's ``driver_opts``
(``CreateNetwork`` in its pkg/api/handlers/compat). The network would be open. Only the files show what the
user asked for. They are searched as text: a match only refuses a start, and the remedy is one more line.
"""

import re
from collections import Counter
from collections.abc import Mapping

from tulle.host.dns.resolv_conf import read_text
from tulle.resources.labels import PROJECT

_PODMAN_COMPOSE = "io.podman.compose.project"
"""A label of podman-compose, which calls Podman's own command, and so keeps the options."""
_ROOTS = ("", "/proc/1/root")
"""Where the host's paths are. The daemon has its own /tmp under systemd, and its own root in a container."""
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
    for root in _ROOTS:
        try:
            return read_text(root + path)
        except OSError:  # the file is on a remote client, or was removed
            continue
    return ""
