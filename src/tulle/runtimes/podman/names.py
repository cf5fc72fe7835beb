"""Finds containers that were renamed in Podman, which does not tell plugins of ``podman rename``."""

from contextlib import suppress
from pathlib import Path

import msgspec

from tulle.runtimes.podman import storage


class _Stored(msgspec.Struct):
    """A container as Podman stores it. ``metadata`` has the name with which it was created."""

    id: str
    names: list[str] | None = None
    metadata: str = ""


class _Metadata(msgspec.Struct):
    name: str = ""


class PodmanNames:
    """The present names of containers that were renamed, by id. Others can have another name on the network
    than in these files, such as the containers of pods.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._changed: dict[Path, int] = {}
        self._renamed: dict[str, str] = {}

    def read(self) -> dict[str, str]:
        """Read the files of Podman if they have changed."""
        with suppress(OSError, ValueError, msgspec.MsgspecError):  # being written, or gone: next time
            files = storage.configured(self._root).graph_root.glob("*-containers/containers.json")
            there = {path: path.stat().st_mtime_ns for path in files}
            if there != self._changed:
                stored = [
                    stored
                    for path in there
                    for stored in msgspec.json.decode(path.read_bytes(), type=list[_Stored])
                ]
                self._renamed = {
                    container.id: container.names[0]
                    for container in stored
                    if container.names and self._is_renamed(container)
                }
                self._changed = there
        return self._renamed

    def _is_renamed(self, stored: _Stored) -> bool:
        """Even if it was given its first name back."""
        created = ""
        with suppress(msgspec.MsgspecError):
            created = msgspec.json.decode(stored.metadata, type=_Metadata).name
        return stored.id in self._renamed or created not in ("", *(stored.names or ()))
