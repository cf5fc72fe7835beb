"""Finds the directories in which Podman keeps its database and its images. Podman tells plugins nothing about
them (their input is netavark's ``NetworkPluginExec``).

The directories follow from Podman's configuration files, and from the flags and environment variables of the
Podman command that starts a container. After that command has exited, its settings remain visible as flags of
``conmon``, which runs beside each container (``CreateExitCommandArgs`` in Podman 5.8's pkg/specgenutil).
"""

import logging
import os
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgspec

from tulle.host.system.paths import path_exists
from tulle.host.system.processes import command_line, flag_value

log = logging.getLogger(__name__)

_STORAGE_FILES = ("etc/containers/storage.conf", "usr/share/containers/storage.conf")
"""Podman reads the first one that exists. Podman 6 then reads drop-in files."""
_ENGINE_FILES = ("usr/share/containers/containers.conf", "etc/containers/containers.conf")
_VARIABLES = ("CONTAINERS_", "XDG_CONFIG_HOME", "HOME")  # the prefixes of the variables that matter
_GRAPH_ROOT, _RUN_ROOT = "/var/lib/containers/storage", "/run/containers/storage"
_PROGRAMS = ("podman", "conmon")


class Storage(msgspec.Struct, frozen=True):
    """The directories of one Podman configuration.

    ``graph_root`` is Podman's term for its main data directory. ``databases``: the directories that may have
    its database. ``images``: its image stores.
    """

    graph_root: Path
    databases: tuple[Path, ...]
    images: tuple[Path, ...]


def configured(
    root: Path = Path("/"), arguments: Sequence[str] = (), environment: Mapping[str, str] | None = None
) -> Storage:
    """The storage of a Podman with these arguments and variables. Raises OSError and ValueError.

    All paths are taken as relative to ``root``. A flag overrides the files, and these override the default.
    """
    environment = environment or {}

    def below_root(path: object) -> Path:
        return root / str(path).lstrip("/")

    def named_by(*variables: str) -> list[Path]:
        """The files that these environment variables specify, if they are set."""
        return [below_root(environment[name]) for name in variables if environment.get(name)]

    # storage.conf: the first file that exists, and then the overrides. Later sections take precedence.
    explicit_file = named_by("CONTAINERS_STORAGE_CONF")  # it also turns the drop-in files off
    candidates = [*explicit_file, *map(below_root, _STORAGE_FILES)]
    main_file = next((file for file in candidates if path_exists(file)), None)
    sections = [{} if main_file is None else _section(main_file, "storage")]
    overrides = [] if explicit_file else _drop_ins(root, "storage", environment)
    overrides += named_by("CONTAINERS_STORAGE_CONF_OVERRIDE")
    sections += [_section(file, "storage") for file in overrides if path_exists(file)]
    storage = {name: value for section in sections for name, value in section.items()}
    # containers.conf: any of its files may put the database into a ``static_dir``.
    engine_files = _engine_files(root, environment) + named_by("CONTAINERS_CONF", "CONTAINERS_CONF_OVERRIDE")
    static_dirs = [_section(file, "engine").get("static_dir") for file in engine_files if path_exists(file)]

    graph_root = below_root(flag_value(arguments, "--root") or storage.get("graphroot") or _GRAPH_ROOT)
    run_root = below_root(flag_value(arguments, "--runroot") or storage.get("runroot") or _RUN_ROOT)
    images = [flag_value(arguments, "--imagestore"), storage.get("imagestore")]
    for section in sections:
        stores = section.get("options", {}).get("additionalimagestores", [])
        images += [store for store in stores if isinstance(store, str)]  # not the item {append = true}
    return Storage(
        graph_root,
        databases=(*map(below_root, filter(None, static_dirs)), graph_root, graph_root / "libpod", run_root),
        images=(graph_root, *map(below_root, filter(None, images))),
    )


def network_backend(root: Path) -> str:
    """Podman's backend, "cni" or "netavark"; "" before Podman has chosen. Raises OSError and ValueError.

    Without a setting, Podman 4 keeps what it chose at its first start (``defaultNetworkBackend`` in
    containers/common's libnetwork/network).
    """
    for file in reversed(_engine_files(root, {})):
        if path_exists(file) and (backend := _section(file, "network").get("network_backend")):
            return str(backend)
    chosen = configured(root).graph_root / "defaultNetworkBackend"
    return chosen.read_text().strip() if path_exists(chosen) else ""


def in_use() -> Iterator[Storage]:
    """The storages of the Podman commands and containers that run now. Blocking.

    Only root's processes outside of containers are trusted, because the labels in a storage decide which
    ports a container publishes.
    """
    own_namespace, seen = os.readlink("/proc/self/ns/pid"), set[Storage]()
    for process in Path("/proc").iterdir():
        try:
            if not process.name.isdecimal() or (process / "comm").read_text().strip() not in _PROGRAMS:
                continue
            user_ids = (process / "status").read_text().partition("\nUid:")[2].split()
            is_root = user_ids[:1] == ["0"]  # the first is the real user ID
            if not is_root or os.readlink(process / "ns/pid") != own_namespace:
                continue
            # conmon has each of Podman's arguments behind this flag.
            arguments = [word for word in command_line(process) if word != "--exit-command-arg"]
            variables = (
                word.partition("=") for word in os.fsdecode((process / "environ").read_bytes()).split("\0")
            )
            environment = {name: value for name, _, value in variables if name.startswith(_VARIABLES)}
            storage = configured(Path("/"), arguments, environment)
        except (OSError, ValueError) as error:  # mostly because it has exited
            log.debug("the storage of process %s is not known: %s", process.name, error)
            continue
        if storage not in seen:
            seen.add(storage)
            yield storage


def _engine_files(root: Path, environment: Mapping[str, str]) -> list[Path]:
    """The possible files of containers.conf. Later ones take precedence."""
    return [*(root / file for file in _ENGINE_FILES), *_drop_ins(root, "containers", environment)]


def _drop_ins(root: Path, name: str, environment: Mapping[str, str]) -> list[Path]:
    """The drop-in files of ``NAME.conf``, sorted by name. A later directory's file overrides its namesake."""
    directories = [
        f"{place}/containers/{name}{kind}.conf.d"
        for place in ("usr/share", "etc")
        for kind in ("", ".rootful")
    ]
    directories.append(f"{_user_directory(environment)}/{name}.conf.d")
    by_name = {file.name: file for directory in directories for file in (root / directory).glob("*.conf")}
    return [by_name[file_name] for file_name in sorted(by_name)]


def _user_directory(environment: Mapping[str, str]) -> str:
    base = environment.get("XDG_CONFIG_HOME") or f"{environment.get('HOME', '/root')}/.config"
    return f"{base}/containers".lstrip("/")


def _section(file: Path, name: str) -> dict[str, Any]:
    section: dict[str, Any] = _parsed(file, file.stat().st_mtime_ns).get(name, {})
    return section


@lru_cache(maxsize=32)
def _parsed(file: Path, _changed: int) -> dict[str, Any]:
    """Cached by modification time, because the files are polled, and may have hundreds of lines."""
    try:
        return tomllib.loads(file.read_text(errors="replace"))
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{file}: {error}") from None
