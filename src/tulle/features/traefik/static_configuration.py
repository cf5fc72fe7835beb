"""Finds ``constraints`` in the static configuration file of a running Traefik.

Such constraints exclude containers only from Traefik's own providers, and not from tulle's file. Traefik
would then serve sites that its user has excluded. So tulle withholds the file, and asks the user to copy the
expression to a label.

The configuration is read through /proc/PID, because it can come from a mount, a volume or the image. tulle
only needs to know whether there are constraints, so it searches the text, which works for YAML and TOML.
"""

import errno
import os
import re
from collections.abc import Iterator
from enum import Enum, auto
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tulle.host.system.foreign_files import read_text

PROCESSES = Path("/proc")
_MAX_STEPS = 256
"""The limit for the components of a path and of the symbolic links in it. It ends a loop of links."""
_CONSTRAINTS = re.compile(  # the key, outside of a comment, with any value but an empty string
    r"""^[^#\n]*\bconstraints["']?[ \t]*[:=](?![ \t]*(""|'')[ \t]*(#|$))""", re.IGNORECASE | re.MULTILINE
)


class Verdict(Enum):
    """Whether a Traefik may get tulle's file."""

    UNKNOWN = auto()  # its configuration has not been read, because it does not run
    ALLOWED = auto()
    WITHHELD = auto()


class Finding(NamedTuple):
    verdict: Verdict
    reason: str = ""  # why the file is withheld


UNREAD = Finding(Verdict.UNKNOWN)


def find_constraints(pid: int) -> Finding:
    """Search the static configuration of this Traefik. Returns ``UNREAD`` if it has exited. Blocking."""
    process = PROCESSES / str(pid)
    try:
        for name in _candidates(process):
            try:
                if _CONSTRAINTS.search(read_text(_on_host(process, name), os.O_NOFOLLOW)):
                    return Finding(Verdict.WITHHELD, f"its {name} has constraints")
            except FileNotFoundError, NotADirectoryError:
                continue
            except OSError as error:
                return _unreadable(name, error)
        (process / "root").stat()  # if it has exited meanwhile, all files seemed to be missing
    except FileNotFoundError, ProcessLookupError:
        return UNREAD
    except OSError as error:
        return _unreadable("configuration", error)
    return Finding(Verdict.ALLOWED)


def _unreadable(what: str, error: OSError) -> Finding:
    reason = f"its {what} may have constraints, and cannot be read ({error.strerror})"
    return Finding(Verdict.WITHHELD, reason)


def _candidates(process: Path) -> Iterator[str]:
    """The files that Traefik looks for (``loadConfigFiles`` in Traefik 3.5's pkg/cli)."""
    words, variables = (
        os.fsdecode((process / name).read_bytes()).split("\0") for name in ("cmdline", "environ")
    )
    environment = {name: value for name, _, value in (each.partition("=") for each in variables)}
    names = []
    for word, following in pairwise([*words, ""]):
        flag, has_value, value = word.partition("=")
        if flag.lower().lstrip("-") == "configfile":
            names.append(value if has_value else following)
    home, configurations = environment.get("HOME", "/root"), environment.get("XDG_CONFIG_HOME", "")
    for directory in ("/etc/traefik", configurations, f"{home}/.config", "."):
        names += (f"{directory}/traefik.{extension}" for extension in ("toml", "yaml", "yml"))
    return filter(None, names)


def _on_host(process: Path, name: str) -> Path:
    """The path at which the daemon can open a file of this process. Raises OSError.

    Symbolic links are resolved here, because the kernel would resolve an absolute link from this host's root,
    and not from the container's.
    """
    path, parts = process / "cwd", list(Path(name).parts)
    for _ in range(_MAX_STEPS):
        if not parts:
            return path
        if (part := parts.pop(0)).startswith("/"):
            path = process / "root"
        elif (path / part).is_symlink():
            parts[:0] = (path / part).readlink().parts
        else:
            path /= part
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
