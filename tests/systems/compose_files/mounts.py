"""Reads the mounts of a Compose service, and makes them harmless for the lab."""

import re
from pathlib import PurePath
from posixpath import normpath

from systems.compose_files.document import Section
from tulle.host.containers.local_data import DataMount, is_system_directory, volume_mount

_OF_STAND_IN = re.compile(r"/((bin|dev|etc|lib\w*|proc|sys|usr|www)(/.*)?)?")
"""The paths that the BusyBox in place of the image needs."""


def mounts_of(service: Section, document: Section) -> list[Section]:
    """Its local volumes and directories, in the long syntax. A source with a suffix is taken for a file."""
    found = []
    for mount in map(_long_syntax, service.get("volumes") or ()):
        source = mount["source"]
        if mount["type"] == "volume":
            volume = (document.get("volumes") or {}).get(source) or {}
            is_local = volume_mount(
                DataMount(""), volume.get("driver") or "", volume.get("driver_opts") or {}
            )
        else:
            is_file = re.search(r"\.(?!d$)\w+$|file$", PurePath(source).name.lstrip(".")) or source.endswith(
                ".env"
            )
            is_local = mount["type"] == "bind" and not is_file and not is_system_directory(source)
        found += [mount] if is_local and mount["target"].startswith("/") else []
    return found


def harmless(mounts: list[Section]) -> list[Section]:
    """All directories are in the project, or beside it. No mount hides the stand-in's files, and none is
    inside a read-only one, which would lack its mount point."""
    replaced = []
    for number, mount in enumerate(mounts):
        source, target = mount["source"], mount["target"]
        if mount["type"] == "bind" and not is_inside_project(source):
            source = f"../outside/{re.sub(r'[^a-zA-Z0-9]', '_', source)}"
        if mount["read_only"] or _OF_STAND_IN.fullmatch(target):
            target = f"/mounts/{number}{target}".rstrip("/")
        options = {"bind": {"create_host_path": True}} if mount["type"] == "bind" else {}
        replaced.append(mount | {"source": source, "target": target} | options)
    return replaced


def share_data(service: Section, other: Section) -> bool:
    """Whether two services mount the same volume or directory, or one directory is inside the other."""
    ours, theirs = (
        [f"{mount['source']}/" for mount in each.get("volumes", ()) if mount["source"]]
        for each in (service, other)
    )
    return any(one.startswith(another) or another.startswith(one) for one in ours for another in theirs)


def is_inside_project(source: str) -> bool:
    return not source.startswith(("/", "~", "..", "$"))


def _long_syntax(entry: Section | str) -> Section:
    if isinstance(entry, str):
        source, target, options = [*entry.split(":"), ""][:3] if ":" in entry else ("", entry, "")
        kind = "bind" if source.startswith((".", "/", "~")) else "volume"
        entry = {"type": kind, "source": source, "target": target, "read_only": "ro" in options.split(",")}
    source, is_read_only = entry.get("source") or "", str(entry.get("read_only")).lower() == "true"
    if entry["type"] == "bind":
        source = f"./{normpath(source)}" if is_inside_project(normpath(source)) else normpath(source)
    return {
        "type": entry["type"],
        "source": source,
        "target": normpath(entry["target"]),
        "read_only": is_read_only,
    }
