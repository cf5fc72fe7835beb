"""Reads the CNI plugin directories from containerd's configuration, in any version of its format."""

import glob
import logging
import os
import tomllib
from pathlib import Path

log = logging.getLogger(__name__)

DIRECTORY = "/etc/containerd"
_DEFAULT_FILES = f"{DIRECTORY}/config.toml", f"{DIRECTORY}/conf.d/*.toml"
"""containerd 2.2 imports the drop-in files by default (its ``DefaultConfigIncludePattern``)."""
_MAX_FILES = 100


def plugin_directories(root: Path) -> list[str]:
    """The plugin directories from all configuration files, including imported ones. Blocking.

    No file overrides another here, because their precedence depends on containerd's version. ``root``: where
    the node's files are mounted.
    """
    patterns, by_file = list(_DEFAULT_FILES), dict[Path, list[str]]()
    while patterns and len(by_file) < _MAX_FILES:
        pattern = os.path.normpath(patterns.pop(0)).lstrip("/")
        for file in sorted(map(Path, glob.glob(pattern, root_dir=root))):
            if file not in by_file:
                by_file[file], imports = _read(root / file)
                patterns += [str("/" / file.parent / path) for path in imports]
    return list(dict.fromkeys(directory for directories in by_file.values() for directory in directories))


def _read(file: Path) -> tuple[list[str], list[Path]]:
    """The plugin directories and the imports of one file."""
    try:
        settings = tomllib.loads(file.read_text())
        sections = [plugin.get("cni", {}) for plugin in settings.get("plugins", {}).values()]
        found = [path for cni in sections for path in (cni.get("bin_dir"), *cni.get("bin_dirs", ()))]
        return [path.rstrip("/") for path in found if path], list(map(Path, settings.get("imports", ())))
    except (OSError, ValueError, AttributeError, TypeError) as error:
        log.debug("%s cannot be read: %s", file, error)
        return [], []
