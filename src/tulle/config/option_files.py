"""Checks that the files which the daemon's options refer to are readable."""

import os
import stat
from collections.abc import Iterable

from tulle.config.options import DEFAULT_RESOLV_CONF, LaunchOptions

FILES = ("resolv_conf", "tlscacert", "tlscert", "tlskey")
"""The flags whose value is the path of a file."""


def unreadable_files(options: LaunchOptions, flags: Iterable[str]) -> dict[str, str]:
    """For each of these flags whose file this process cannot read, a message with the reason.

    Flags with their default value are skipped, because a default file may be missing.
    """
    paths = {flag: getattr(options, flag) for flag in flags}
    reasons = {
        flag: _why_unreadable(path) for flag, path in paths.items() if path not in ("", DEFAULT_RESOLV_CONF)
    }
    return {flag: f"{paths[flag]} cannot be read ({reason})" for flag, reason in reasons.items() if reason}


def _why_unreadable(path: str) -> str:
    """The reason, or "" if the file is readable.

    The file is not opened, because that would disturb the writer of a named pipe.
    """
    try:
        if stat.S_ISDIR(os.stat(path).st_mode):
            return "it is a directory"
    except OSError as error:
        return str(error.strerror).lower()
    return "" if os.access(path, os.R_OK) else "permission denied"
