"""Reads and writes the files of container engines, and chooses the names of tulle networks in them.

A file is replaced atomically, and only if its content differs. Failed writes are collected, not raised.
A file that cannot be read is never replaced: it may have a user's allow rules.
"""

import errno
import json
import logging
from collections.abc import Container, Iterable, Iterator, Mapping
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from tulle.host.state.atomic_files import replace_file
from tulle.host.system.paths import path_exists
from tulle.networks.channel import MAX_NETWORKS
from tulle.networks.endpoints import COPY
from tulle.networks.network import Network

log = logging.getLogger(__name__)

Description = Mapping[str, Any]  # the parsed JSON of an engine's network file


class EngineFiles:
    """Finds and changes files below ``root``. A ``place`` is a path relative to ``root``."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._logged: set[Path] = set()
        self.errors: dict[Path, OSError] = {}
        """The failed writes, by path. They accumulate until the caller clears them."""

    def exists(self, place: str) -> bool:
        """Whether there is such a file or directory."""
        return path_exists(self.root / place)

    def directories(self, places: Iterable[str]) -> Iterator[Path]:
        return (path for place in places if (path := self.root / place).is_dir())

    def change(self, path: Path, content: str | bytes | Path | None, mode: int = 0o644) -> None:
        """Write ``content`` to a file. A ``Path`` makes it a symbolic link instead, and None removes it.

        An error is added to ``errors``, and logged once.
        """
        try:
            data = content.encode() if isinstance(content, str) else content
            if data is None:
                path.unlink(missing_ok=True)
            elif not _has(path, data):
                path.parent.mkdir(parents=True, exist_ok=True)
                if isinstance(data, Path):
                    _replace_symlink(path, target=data)
                else:
                    replace_file(path, data, mode)
        except OSError as error:
            if path not in self._logged:
                is_read_only = error.errno == errno.EROFS  # that is usual below /usr
                level = logging.INFO if is_read_only else logging.WARNING
                log.log(level, "%s could not be changed: %s", path, error.strerror)
            self._logged.add(path)
            self.errors[path] = error
        else:
            self._logged.discard(path)


class NetworkFiles(NamedTuple):
    """An engine's network files: the content of each valid file, and the reason for each invalid file."""

    described: dict[Path, Description]
    unreadable: dict[Path, str]


def read_networks(directories: Iterable[Path], *extensions: str) -> NetworkFiles:
    files = NetworkFiles({}, {})
    paths = (
        path
        for directory in directories
        for extension in extensions
        for path in directory.glob(f"*.{extension}")
    )
    for path in sorted(paths):
        try:
            found = _parsed(path, path.stat().st_mtime_ns)
        except FileNotFoundError:
            continue  # it was just removed, or is a dangling link
        except OSError as error:
            files.unreadable[path] = f"cannot be read ({error.strerror})"
        except (ValueError, RecursionError) as error:
            files.unreadable[path] = f"is not valid JSON ({error})"
        else:
            if isinstance(found, dict) and isinstance(found.get("name"), str):
                files.described[path] = found
            else:
                files.unreadable[path] = 'has no "name"'
    return files


@lru_cache(maxsize=2 * MAX_NETWORKS)
def _parsed(path: Path, _mtime: int) -> Any:  # the time is only part of the cache's key
    return json.loads(path.read_bytes())


def _replace_symlink(path: Path, target: Path) -> None:
    unfinished = path.with_name(f".{path.name}.new")
    unfinished.unlink(missing_ok=True)
    unfinished.symlink_to(target)
    unfinished.replace(path)


def _has(path: Path, content: bytes | Path) -> bool:
    if isinstance(content, Path):
        return path.is_symlink() and path.readlink() == content
    return path_exists(path) and path.read_bytes() == content


def second_name(network: str, shared: str) -> str:
    """The name, such as ``shop.tulle``, that an isolated network gets if the engine has a local ``shop``.

    ``shared`` is the name of the shared network.
    """
    return f"{network}.{shared}"


def copy_suffix(name: str) -> str:
    """The suffix that marks the endpoints of a CNI configuration that a user has copied under this name.
    It is appended to ``Endpoint.plugin_attachment``.
    """
    return f"{COPY}{sha256(name.encode()).hexdigest()[:12]}"  # a name can be long, and have spaces


def names_here(
    networks: Iterable[Network], shared: str, others: Container[str], ours: Container[str]
) -> dict[str, Network]:
    """Choose the names of the isolated networks in an engine. Returns the networks by these names.

    ``others``: the names of the engine's local networks. ``ours``: the names that tulle's networks have
    there.

    A network gets its ``second_name`` if a local network has the same name. It keeps the second name even
    after that local network is gone, because stopped containers refer to it.
    """
    found = {}
    for network in networks:
        second = second_name(network.name, shared)
        needs_second = network.name in others or second in ours
        found[second if needs_second else network.name] = network
    return found
